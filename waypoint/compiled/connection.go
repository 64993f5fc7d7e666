package compiled

import (
	"math/rand/v2"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// HTTP2 holds what http2_protocol_options sets; zero means the engine's default.
type HTTP2Settings struct {
	MaxConcurrentStreams    uint32
	InitialStreamWindow     uint32
	InitialConnectionWindow uint32
	AllowConnect            bool
	KeepaliveInterval       time.Duration
	KeepaliveTimeout        time.Duration
}

// Set puts into a connection's options what holds on either side of it.
func (p *HTTP2Settings) ApplyTo(o *h2.Options) {
	o.InitialWindow, o.ConnWindow = p.InitialStreamWindow, p.InitialConnectionWindow
	o.KeepaliveInterval, o.KeepaliveTimeout = p.KeepaliveInterval, p.KeepaliveTimeout
}

// HTTP2Options returns o with what the connection manager says of its clients' connections. life is for limits that it does not set.
func (h *HTTPManager) HTTP2Options(o h2.Options, fallback ConnectionLifetime) h2.Options {
	h.HTTP2.ApplyTo(&o)
	o.MaxConcurrentStreams = h.HTTP2.MaxConcurrentStreams
	o.MaxHeaderListSize, o.Limits.MaxHeaderFields = uint32(h.MaxRequestHeaderBytes),
		h.MaxRequestHeaders //nolint:gosec // at most 8 MiB
	o.IdleTimeout = h.IdleTimeout
	o.MaxAge, o.MaxStreams = h.Lifetime.OrDefault(fallback).JitteredLimits()
	return o
}

// ConnectionLife says when a client's connection has served for long enough. It then ends in order: the client learns of it, opens
// another one, which may lead to another replica, and what is under way finishes. Zero fields set no limit.
type ConnectionLifetime struct {
	Duration time.Duration
	// Jitter is a percentage by which each connection's limits are extended at random, so that connections that began together do
	// not end together. Envoy extends the duration only; for HTTP/2 it calls the number of requests approximate.
	Jitter float64
	// Requests is how many requests a connection carries: CONNECTs on the HBONE port.
	MaxRequests uint32
}

// Or fills the limits that are not set from other. A limit goes with the jitter of its source.
func (l ConnectionLifetime) OrDefault(other ConnectionLifetime) ConnectionLifetime {
	if l.Duration == 0 && l.MaxRequests == 0 {
		return other
	}
	return l
}

// Draw returns the limits of one connection.
func (l ConnectionLifetime) JitteredLimits() (time.Duration, uint32) {
	if l.Jitter <= 0 {
		return l.Duration, l.MaxRequests
	}
	factor := 1 + rand.Float64()*l.Jitter/100 //nolint:gosec // nothing secret hangs on it
	return time.Duration(float64(l.Duration) * factor), uint32(min(float64(l.MaxRequests)*factor, 1<<32-1))
}
