package tcpproxy

import (
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
)

// The client's bytes must not reach a forward proxy before it accepts the tunnel.
func TestForwardProxy(t *testing.T) {
	const connect = "CONNECT partner.example:443 HTTP/1.1\r\nhost: partner.example:443\r\n\r\n"
	for name, do := range map[string]func(m *mesh){
		"it accepts, and half-close works": func(m *mesh) {
			m.server.say("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n\r\ngreeting")
			m.want("greeting", connect+"early", "")
			_ = m.client.CloseWrite()
			m.want("greeting", connect+"early<end>", "")
			m.server.say(", bye")
			_ = m.server.CloseWrite()
			m.want("greeting, bye<end>", connect+"early<end>", "after 0s -")
		},
		"it denies the tunnel": func(m *mesh) {
			m.server.say("HTTP/1.1 403 Forbidden\r\ncontent-length: 2\r\n\r\nno")
			m.want(reset, connect+"<CANCEL>",
				"after 0s UF,URX, endpoint_unreachable the forward proxy responded with status 403")
		},
		"it does not respond": func(m *mesh) {
			time.Sleep(time.Minute)
			m.want(reset, connect+"<CANCEL>", "after 5s UF,URX, endpoint_unreachable")
		},
	} {
		t.Run(name, func(t *testing.T) {
			inMesh(t, func(m *mesh) {
				m.tcp.Tunnel = &compiled.Connect{Authority: "partner.example:443"}
				m.begin()
				m.client.say("early")
				m.want("", connect, "")
				do(m)
			})
		})
	}
}
