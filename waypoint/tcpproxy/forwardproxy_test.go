package tcpproxy

import (
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// TestClientDataWaitsForForwardProxyTunnel verifies that the client's bytes do
// not reach a forward proxy before it has accepted the tunnel.
func TestClientDataWaitsForForwardProxyTunnel(t *testing.T) {
	const connect = "CONNECT partner.example:443 HTTP/1.1\r\nhost: partner.example:443\r\n\r\n"
	for name, do := range map[string]func(m *testMesh){
		"it accepts, and half-close works": func(m *testMesh) {
			m.server.send("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\ngreeting")
			m.checkTranscriptsAndAccessLog("greeting", connect+"early", "")
			_ = m.client.CloseWrite()
			m.checkTranscriptsAndAccessLog("greeting", connect+"early<end>", "")
			m.server.send(", bye")
			_ = m.server.CloseWrite()
			m.checkTranscriptsAndAccessLog("greeting, bye<end>", connect+"early<end>", "after 0s -")
		},
		"it denies the tunnel": func(m *testMesh) {
			m.server.send("HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\n\r\nno")
			m.checkTranscriptsAndAccessLog(resetTranscriptText, connect+"<CANCEL>",
				"after 0s UF,URX, endpoint_unreachable the forward proxy responded with status 403")
		},
		"it does not respond": func(m *testMesh) {
			time.Sleep(time.Minute)
			m.checkTranscriptsAndAccessLog(resetTranscriptText, connect+"<CANCEL>", "after 10s UF,URX, endpoint_unreachable")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTestMesh(t, func(m *testMesh) {
				m.tcpProxyConfig.Tunnel = &compiled.ConnectRequest{Authority: "partner.example:443"}
				m.startSession()
				m.client.send("early")
				m.checkTranscriptsAndAccessLog("", connect, "")
				do(m)
			})
		})
	}
}
