package compiled

import (
	"cmp"
	"math/rand/v2"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// HTTP2Settings holds the values of http2_protocol_options. A zero field
// selects the default.
type HTTP2Settings struct {
	MaxConcurrentStreams    uint32
	InitialStreamWindow     uint32
	InitialConnectionWindow uint32
	AllowConnect            bool
	KeepaliveInterval       time.Duration
	KeepaliveTimeout        time.Duration
}

// ApplyTo copies into o the settings that apply to both client and server
// connections: the flow control windows and the keepalive.
func (s *HTTP2Settings) ApplyTo(o *h2.Options) {
	o.InitialWindow = s.InitialStreamWindow
	o.ConnWindow = s.InitialConnectionWindow
	o.KeepaliveInterval = s.KeepaliveInterval
	o.KeepaliveTimeout = s.KeepaliveTimeout
}

// defaultMaxConcurrentStreams is Envoy's default for max_concurrent_streams,
// which istiod leaves unset inside a tunnel. A gRPC channel is one connection,
// and queues its calls beyond the limit.
const defaultMaxConcurrentStreams = 1024

// HTTP2Options returns the HTTP/2 options for downstream connections: a copy of
// o with the HTTP connection manager's settings applied. If the connection
// manager does not limit a connection's age or request count, the limits in
// fallback are used.
func (h *HTTPManager) HTTP2Options(o h2.Options, fallback ConnectionLifetime) h2.Options {
	h.HTTP2.ApplyTo(&o)
	o.MaxConcurrentStreams = cmp.Or(h.HTTP2.MaxConcurrentStreams, defaultMaxConcurrentStreams)
	o.MaxHeaderListSize = uint32(h.MaxRequestHeaderBytes) // at most 8 MiB
	o.AbuseLimits.MaxHeaderFields = h.MaxRequestHeaders
	o.IdleTimeout = h.IdleTimeout
	o.MaxConnectionAge, o.MaxLifetimeStreams = h.Lifetime.OrDefault(fallback).JitteredLimits()
	return o
}

// ConnectionLifetime limits how long a downstream connection is used. When a
// limit is reached, the connection is drained: in-flight requests complete, and
// the client is notified and opens a new connection, possibly to another
// replica. A zero field means no limit.
type ConnectionLifetime struct {
	Duration time.Duration
	// Jitter is the maximum percentage by which each connection's limits are
	// randomly extended, so that connections opened together do not close
	// together. Envoy extends only the duration, and documents the HTTP/2
	// request limit as approximate.
	Jitter float64
	// MaxRequests limits the requests per connection. On the HBONE port, these
	// are CONNECT requests.
	MaxRequests uint32
}

// OrDefault returns defaults if l sets neither a maximum duration nor a maximum
// request count. Otherwise it returns l. The two values are never merged, so a
// limit always keeps the jitter that was configured with it.
func (l ConnectionLifetime) OrDefault(defaults ConnectionLifetime) ConnectionLifetime {
	if l.Duration == 0 && l.MaxRequests == 0 {
		return defaults
	}
	return l
}

// JitteredLimits returns the maximum duration and the maximum request count for
// one connection. Each call increases both configured limits by the same random
// percentage, between 0 and l.Jitter.
func (l ConnectionLifetime) JitteredLimits() (time.Duration, uint32) {
	if l.Jitter <= 0 {
		return l.Duration, l.MaxRequests
	}
	factor := 1 + rand.Float64()*l.Jitter/100 // not security sensitive
	return time.Duration(float64(l.Duration) * factor), uint32(min(float64(l.MaxRequests)*factor, 1<<32-1))
}
