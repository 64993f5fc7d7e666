package waypoint_test

import (
	"io"
	"testing"

	"golang.org/x/net/http2"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// TestHTTP2OptionsAreAdvertised verifies that the first frames sent to a client
// carry the HTTP/2 options of the connection manager.
func TestHTTP2OptionsAreAdvertised(t *testing.T) {
	t.Parallel()
	const streams, streamWindow, connectionWindow = 7, 70_000, 300_000
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) {
		h.Http2ProtocolOptions = &corev3.Http2ProtocolOptions{
			MaxConcurrentStreams:        wrapperspb.UInt32(streams),
			InitialStreamWindowSize:     wrapperspb.UInt32(streamWindow),
			InitialConnectionWindowSize: wrapperspb.UInt32(connectionWindow),
		}
	}))
	m.startHTTPBackend(helloHandler("v1"))
	m.startWaypoint()
	tunnel, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	_, err = io.WriteString(tunnel, http2.ClientPreface)
	testutil.NoError(t, err)
	framer := http2.NewFramer(tunnel, tunnel)
	testutil.NoError(t, framer.WriteSettings())
	testutil.NoError(t, framer.WritePing(false, [8]byte{}))

	got := map[http2.SettingID]uint32{}
	window := uint32(65535) // The initial connection window of HTTP/2.
	for done := false; !done; {
		frame, err := framer.ReadFrame()
		testutil.NoError(t, err)
		switch f := frame.(type) {
		case *http2.SettingsFrame:
			testutil.NoError(t, f.ForeachSetting(func(s http2.Setting) error {
				got[s.ID] = s.Val
				return nil
			}))
		case *http2.WindowUpdateFrame:
			window += f.Increment
		case *http2.PingFrame:
			done = f.IsAck()
		}
	}
	if n := got[http2.SettingMaxConcurrentStreams]; n != streams {
		t.Errorf("MAX_CONCURRENT_STREAMS = %d, want %d", n, streams)
	}
	if n := got[http2.SettingInitialWindowSize]; n != streamWindow {
		t.Errorf("INITIAL_WINDOW_SIZE = %d, want %d", n, streamWindow)
	}
	if window != connectionWindow {
		t.Errorf("connection window = %d, want %d", window, connectionWindow)
	}
}
