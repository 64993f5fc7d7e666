package xdsvalue

import (
	"net"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"
)

// Linux rejects keepalive settings above these limits.
const (
	maxKeepaliveSeconds = 32767
	maxKeepaliveProbes  = 127
)

// TCPKeepalive converts the fields of a TcpKeepalive message. idle and interval
// are in seconds. As in Envoy, a nil field keeps the operating system's value,
// and a zero in any field turns keepalive off.
func TCPKeepalive(idle, interval, probes *wrapperspb.UInt32Value) *net.KeepAliveConfig {
	value := func(v *wrapperspb.UInt32Value, limit uint32) int {
		if v == nil {
			return -1 // package net leaves the option unchanged
		}
		return int(min(v.GetValue(), limit))
	}
	out := &net.KeepAliveConfig{
		Enable:   true,
		Idle:     time.Duration(value(idle, maxKeepaliveSeconds)) * time.Second,
		Interval: time.Duration(value(interval, maxKeepaliveSeconds)) * time.Second,
		Count:    value(probes, maxKeepaliveProbes),
	}
	if out.Idle == 0 || out.Interval == 0 || out.Count == 0 {
		return &net.KeepAliveConfig{}
	}
	return out
}
