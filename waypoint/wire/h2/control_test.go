package h2

import (
	"io"
	"net"
	"testing"
	"testing/synctest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestStreamLimitFollowsSettings(t *testing.T) {
	const attempts = 300
	limit := appendSettings(nil, setting{settingMaxConcurrentStreams, 150})
	for _, tt := range []struct {
		name   string
		frames []byte
		want   int
	}{
		{"before the settings", nil, 100},
		{"with a limit", limit, 150},
		{"after further settings", appendSettings(limit), 150},
		{"without a limit, like grpc-go", appendSettings(nil), attempts},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				near, far := net.Pipe()
				c := NewClient(near, Options{})
				defer c.Close(nil)
				go func() { _ = c.Serve() }()
				go func() { _, _ = io.Copy(io.Discard, far) }()
				if tt.frames != nil {
					testutil.Must(far.Write(tt.frames))
				}
				synctest.Wait()
				for c.CanOpenStream() && c.ActiveStreams() < attempts {
					testutil.Must(c.Open())
				}
				if got := c.ActiveStreams(); got != tt.want {
					t.Errorf("opened %d streams, want %d", got, tt.want)
				}
			})
		})
	}
}
