package waypoint_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"

	"golang.org/x/net/http2"
)

// TestClientDisconnectEndsTunnelCleanly verifies that a client can disconnect
// at any moment without causing an error. The tunnel must end normally or be
// reset with NO_ERROR or CANCEL, because ztunnel logs every other reset as an
// error. When a client disconnects, ztunnel sends END_STREAM, and then CANCEL
// if more data arrives for that client.
func TestClientDisconnectEndsTunnelCleanly(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		defer func() { _ = c.Close() }()
		in := bufio.NewReader(c)
		first, err := in.Peek(5)
		if err != nil {
			return
		}
		if string(first) == "bytes" {
			_, _ = io.Copy(c, in) // until the client closes
			return
		}
		httpConnHandler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/hello/slow":
				time.Sleep(50 * time.Millisecond)
			case "/hello/endless":
				for chunk := strings.Repeat("x", 1000); ; {
					if _, err := io.WriteString(w, chunk); err != nil || http.NewResponseController(w).Flush() != nil {
						return
					}
					time.Sleep(time.Millisecond)
				}
			case "/hello/upgrade":
				conn, _, err := http.NewResponseController(w).Hijack()
				if err == nil {
					_, _ = io.WriteString(conn,
						"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
					_, _ = io.Copy(conn, conn)
					_ = conn.Close()
				}
				return
			}
			_, _ = io.Copy(io.Discard, r.Body)
			_, _ = io.WriteString(w, "done")
		}))(&peekedConn{c, in})
		<-t.Context().Done() // the server closes c
	})
	for port, kind := range map[string]string{"5000": "http", "6000": "http", "7000": "http", "9000": "tcp"} {
		m.setEndpoints("inbound-vip|"+port+"|"+kind+"|helloworld.default.svc.cluster.local", podV1IP+":"+port)
	}
	m.setEndpoints("inbound-vip|7000|tcp|helloworld.default.svc.cluster.local", podV1IP+":7000")
	m.startWaypoint()

	const (
		get     = "GET /hello%s HTTP/1.1\r\nHost: helloworld\r\n\r\n"
		upload  = "POST /hello HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 100\r\n\r\n"
		chunks  = "POST /hello HTTP/1.1\r\nHost: helloworld\r\nTransfer-Encoding: chunked\r\n\r\n"
		upgrade = "GET /hello/upgrade HTTP/1.1\r\nHost: helloworld\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n"
		preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	)
	for _, sent := range []struct {
		when, payload string
		response      string // awaited before the client disconnects
	}{
		{when: "without a word"},
		{when: "in a method", payload: "GE"},
		{when: "in a request line", payload: "GET /hello HT"},
		{when: "in a head", payload: "GET /hello HTTP/1.1\r\nHost: hello"},
		{when: "before a body", payload: upload},
		{when: "in a body", payload: upload + "some"},
		{when: "in a chunk", payload: chunks + "10\r\nsome"},
		{when: "between chunks", payload: chunks + "4\r\nsome\r\n"},
		{when: "after a request", payload: fmt.Sprintf(get, "/slow")},
		{when: "after an answer", payload: fmt.Sprintf(get, ""), response: "done"},
		{when: "in the next head", payload: fmt.Sprintf(get, "") + "GET /he", response: "done"},
		{when: "in an answer", payload: fmt.Sprintf(get, "/endless"), response: "xxxx"},
		{when: "in a WebSocket", payload: upgrade, response: "\r\n\r\n"},
		{when: "in HTTP/2's preface", payload: preface[:10]},
		{when: "after HTTP/2's preface", payload: preface},
		{when: "in HTTP/2's SETTINGS", payload: preface + "\x00\x00\x06\x04"},
		{
			when:     "after HTTP/2's SETTINGS",
			payload:  preface + "\x00\x00\x00\x04\x00\x00\x00\x00\x00",
			response: "\x00\x00\x00\x04\x01",
		},
		{when: "after some bytes", payload: "bytes", response: ""},
	} {
		for _, targetAddr := range []string{
			httpServiceAddr, grpcServiceAddr, protocolSniffingServiceAddr, tcpServiceAddr,
		} {
			if sent.response != "" && targetAddr == tcpServiceAddr && strings.Contains(sent.when, "HTTP/2") {
				continue // the pod's response is unpredictable
			}
			t.Run(sent.when+" to "+targetAddr, func(t *testing.T) {
				t.Parallel()
				if err := m.sendAndDisconnect(t, targetAddr, sent.payload, sent.response); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// sendAndDisconnect opens a tunnel to targetAddr, writes payload to it, and
// then closes the tunnel with the frames that ztunnel sends when its client
// disconnects. If the argument response is not empty, it first waits for that
// response. It returns an error if the waypoint ends the tunnel in a way that
// ztunnel logs as an error.
func (m *fakeMeshEnvironment) sendAndDisconnect(t *testing.T, targetAddr, payload, response string) error {
	tunnel, err := m.newHBONEClient("sleep").openTunnel(targetAddr)
	testutil.NoError(t, err)
	_ = tunnel.SetDeadline(time.Now().Add(testutil.WaitLimit))
	_, err = io.WriteString(tunnel, payload)
	testutil.NoError(t, err)
	var got strings.Builder
	b := make([]byte, 1000)
	for !strings.Contains(got.String(), response) {
		n, err := tunnel.Read(b)
		got.Write(b[:n])
		if err != nil {
			return fmt.Errorf("after %q: %w", got.String(), err)
		}
	}
	err = tunnel.CloseWrite() // the tunnel may have ended already
	for n := 0; err == nil; n, err = tunnel.Read(b) {
		// The client has disconnected and cannot receive this data.
		if n > 0 && response != "" {
			tunnel.Reset(http2.ErrCodeCancel)
			return nil
		}
	}
	var reset *hbonepeer.ResetError
	switch {
	case err == io.EOF, errors.As(err, &reset) && (reset.Code == http2.ErrCodeNo || reset.Code == http2.ErrCodeCancel):
		return nil
	}
	return err
}
