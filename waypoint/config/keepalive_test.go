package config

import (
	"net"
	"testing"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestCompileTCPKeepalive(t *testing.T) {
	for text, want := range map[string]net.KeepAliveConfig{
		`{}`: {Enable: true, Idle: -time.Second, Interval: -time.Second, Count: -1},
		`{"keepalive_time":10,"keepalive_interval":5,"keepalive_probes":3}`: {
			Enable:   true,
			Idle:     10 * time.Second,
			Interval: 5 * time.Second,
			Count:    3,
		},
		`{"keepalive_time":86400,"keepalive_probes":1000}`: {
			Enable:   true,
			Idle:     32767 * time.Second,
			Interval: -time.Second,
			Count:    127,
		},
		`{"keepalive_time":0,"keepalive_probes":3}`: {},
	} {
		k := testutil.FromJSON(t, &corev3.TcpKeepalive{}, text)
		if got := *compileTCPKeepalive(k); got != want {
			t.Errorf("compiling %s: got %+v, want %+v", text, got, want)
		}
	}
}
