package compiled

import (
	"math/rand/v2"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// HTTP2 holds what http2_protocol_options sets; zero means the engine's default.
type HTTP2 struct {
	MaxConcurrentStreams    uint32
	InitialStreamWindow     uint32
	InitialConnectionWindow uint32
	AllowConnect            bool
	KeepaliveInterval       time.Duration
	KeepaliveTimeout        time.Duration
}

// Set puts into a connection's options what holds on either side of it.
func (p *HTTP2) Set(o *h2.Options) {
	o.InitialWindow, o.ConnWindow = p.InitialStreamWindow, p.InitialConnectionWindow
	o.KeepaliveInterval, o.KeepaliveTimeout = p.KeepaliveInterval, p.KeepaliveTimeout
}

// HTTP2Options returns o with what the connection manager says of its clients' connections. life is for limits that it does not set.
func (h *HTTP) HTTP2Options(o h2.Options, life ConnectionLife) h2.Options {
	h.HTTP2.Set(&o)
	o.MaxConcurrentStreams = h.HTTP2.MaxConcurrentStreams
	o.MaxHeaderListSize, o.Limits.MaxHeaderFields = uint32(h.MaxRequestHeaderBytes), h.MaxRequestHeaders //nolint:gosec // at most 8 MiB
	o.IdleTimeout = h.IdleTimeout
	o.MaxAge, o.MaxStreams = h.Life.Or(life).Draw()
	return o
}

// ConnectionLife says when a client's connection has served for long enough. It then ends in order: the client learns of it, opens
// another one, which may lead to another replica, and what is under way finishes. Zero fields set no limit.
type ConnectionLife struct {
	Duration time.Duration
	// Jitter is a percentage by which each connection's limits are extended at random, so that connections that began together do
	// not end together. Envoy extends the duration only; for HTTP/2 it calls the number of requests approximate.
	Jitter float64
	// Requests is how many requests a connection carries: CONNECTs on the HBONE port.
	Requests uint32
}

// Or fills the limits that are not set from other. A limit goes with the jitter of its source.
func (l ConnectionLife) Or(other ConnectionLife) ConnectionLife {
	if l.Duration == 0 && l.Requests == 0 {
		return other
	}
	return l
}

// Draw returns the limits of one connection.
func (l ConnectionLife) Draw() (time.Duration, uint32) {
	if l.Jitter <= 0 {
		return l.Duration, l.Requests
	}
	factor := 1 + rand.Float64()*l.Jitter/100 //nolint:gosec // nothing secret hangs on it
	return time.Duration(float64(l.Duration) * factor), uint32(min(float64(l.Requests)*factor, 1<<32-1))
}
