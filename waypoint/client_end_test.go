package waypoint_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// endStream sends END_STREAM on a tunnel, which is all that ztunnel does when
// its application closes or resets the socket.
func endStream(t *testing.T, tunnel hbonepeer.Tunnel) {
	t.Helper()
	testutil.NoError(t, tunnel.CloseWrite())
}

// awaitRequestCount waits until istio_requests_total has counted one request
// with the given status and response flags.
func (m *fakeMeshEnvironment) awaitRequestCount(status, flags string) {
	m.t.Helper()
	want := regexp.MustCompile(`(?m)^istio_requests_total\{.*response_code="` + status + `".*response_flags="` +
		flags + `".*\} 1$`)
	testutil.Eventually(m.t, "the request's metric", func() error {
		var b strings.Builder
		testutil.NoError(m.t, m.server.MetricsRegistry().WriteProxy(&b))
		if !want.MatchString(b.String()) {
			return fmt.Errorf("no request with status %s and flags %s in %q", status, flags,
				regexp.MustCompile(`(?m)^istio_requests_total.*`).FindAllString(b.String(), -1))
		}
		return nil
	})
}

func awaitEvent(t *testing.T, event string, c <-chan struct{}) {
	t.Helper()
	select {
	case <-c:
	case <-time.After(testutil.WaitLimit):
		t.Fatalf("timed out waiting for %s", event)
	}
}

// TestEndOfClientStreamCancelsRequest verifies that the backend sees the
// disconnect of an HTTP/1.1 client, and that the request is counted as in Envoy.
func TestEndOfClientStreamCancelsRequest(t *testing.T) {
	t.Parallel()
	const head = " /hello HTTP/1.1\r\nHost: helloworld\r\n"
	for _, c := range []struct {
		name, request string
		response      string // the backend's, which it never finishes
		endless       bool   // the backend keeps sending, and the client does not read
		wantStatus    string
	}{
		{name: "long poll", request: "GET" + head + "\r\n", wantStatus: "0"},
		{name: "complete upload", request: "POST" + head + "Content-Length: 2\r\n\r\nab", wantStatus: "0"},
		{name: "unfinished upload", request: "POST" + head + "Content-Length: 9\r\n\r\nab", wantStatus: "0"},
		{name: "pipelined requests", request: "GET" + head + "\r\nGET" + head + "\r\n", wantStatus: "0"},
		{
			name:       "upgrade without a response",
			request:    "GET" + head + "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n",
			wantStatus: "0",
		},
		{
			name:       "silent event stream",
			request:    "GET" + head + "\r\n",
			response:   "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
			wantStatus: "200",
		},
		{
			name:       "unread download",
			request:    "GET" + head + "\r\n",
			response:   "HTTP/1.1 200 OK\r\n\r\n",
			endless:    true,
			wantStatus: "200",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			started := make(chan struct{})
			canceled := make(chan struct{})
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			m.startBackend(func(app net.Conn) {
				defer func() { _ = app.Close() }()
				in := bufio.NewReader(app)
				if _, err := http.ReadRequest(in); err != nil {
					return
				}
				_, _ = io.WriteString(app, c.response)
				if c.endless {
					// The deadline passes once all buffers on the path are full.
					for err := error(nil); err == nil; _, err = app.Write(make([]byte, 64<<10)) {
						_ = app.SetWriteDeadline(time.Now().Add(time.Second))
					}
				}
				close(started)
				_, _ = io.Copy(io.Discard, in)
				close(canceled)
			})
			m.startWaypoint()
			tunnel, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			_, err = io.WriteString(tunnel, c.request)
			testutil.NoError(t, err)
			awaitEvent(t, "the backend to receive the request", started)
			if c.response != "" {
				_, err = tunnel.Read(make([]byte, 1))
				testutil.NoError(t, err)
			}

			endStream(t, tunnel)
			awaitEvent(t, "the backend to see the disconnect", canceled)
			m.awaitRequestCount(c.wantStatus, "DC")
		})
	}
}

// TestEndOfClientStreamCancelsHTTP2Requests verifies the same for a client that
// disconnects without resetting its streams.
func TestEndOfClientStreamCancelsHTTP2Requests(t *testing.T) {
	t.Parallel()
	started := make(chan struct{})
	canceled := make(chan struct{})
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHTTPBackend(func(_ http.ResponseWriter, r *http.Request) {
		close(started)
		<-r.Context().Done()
		close(canceled)
	})
	m.startWaypoint()
	hbone := m.newHBONEClient("sleep")
	tunnel, err := hbone.openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	client := hbone.http2Client(httpServiceAddr)
	client.Timeout = 0
	client.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
		return tunnel, nil
	}
	go func() {
		if resp, err := client.Post("http://helloworld/hello", "", nil); err == nil {
			_ = resp.Body.Close()
		}
	}()
	awaitEvent(t, "the backend to receive the request", started)

	endStream(t, tunnel)
	awaitEvent(t, "the backend to see the disconnect", canceled)
	m.awaitRequestCount("0", "DC")
}

// TestRequestBeforeCloseIsForwarded verifies that a client need not wait for the
// response, whether its body arrives with the headers or after them.
func TestRequestBeforeCloseIsForwarded(t *testing.T) {
	t.Parallel()
	const head = "POST /hello HTTP/1.1\r\nHost: helloworld\r\nContent-Length: 2\r\n\r\n"
	for name, late := range map[string]bool{"one write": false, "late body": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			started := make(chan struct{})
			received := make(chan struct{})
			m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
			m.startNonHBONEPod(podV1IP+":5000", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.Method != http.MethodPost {
					return
				}
				close(started)
				if body, _ := io.ReadAll(r.Body); string(body) == "hi" {
					close(received)
				}
			}))
			m.ads.Set(newLoadAssignment(httpClusterName, podV1IP, 5000))
			m.startWaypoint()
			client := m.newHBONEClient("sleep")
			doRequest(t, client.http1Client(httpServiceAddr), http.MethodGet, "http://helloworld/hello", "")
			testutil.Eventually(t, "the connection to return to the pool", func() error {
				return m.checkGaugesZero("requests_active")
			})
			tunnel, err := client.openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			if late {
				fmt.Fprint(tunnel, head)
				awaitEvent(t, "the backend to receive the headers", started)
				fmt.Fprint(tunnel, "hi")
			} else {
				fmt.Fprint(tunnel, head+"hi")
			}

			endStream(t, tunnel)
			awaitEvent(t, "the backend to receive the body", received)
		})
	}
}

// TestWebSocketKeepsHalfClose verifies that a client still receives data after
// it has half-closed an upgraded connection.
func TestWebSocketKeepsHalfClose(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startBackend(func(app net.Conn) {
		defer func() { _ = app.Close() }()
		in := bufio.NewReader(app)
		if _, err := http.ReadRequest(in); err != nil {
			return
		}
		fmt.Fprint(app, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
		all, _ := io.ReadAll(in)
		fmt.Fprintf(app, "after the end of %s", all)
	})
	m.startWaypoint()
	tunnel, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(tunnel, "GET /hello HTTP/1.1\r\nHost: helloworld\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
	in := bufio.NewReader(tunnel)
	resp, err := http.ReadResponse(in, nil)
	testutil.NoError(t, err)
	testutil.NoError(t, resp.Body.Close())

	fmt.Fprint(tunnel, "ping")
	endStream(t, tunnel)
	got, err := io.ReadAll(in)
	testutil.NoError(t, err)
	if want := "after the end of ping"; string(got) != want {
		t.Errorf("received %q after the half-close, want %q", got, want)
	}
}

// TestCloseAfterResponseIsNotADisconnect verifies that clients that close as
// soon as they have their response are counted as successful.
func TestCloseAfterResponseIsNotADisconnect(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHelloPods()
	m.startWaypoint()
	hbone := m.newHBONEClient("sleep")
	client := hbone.http1Client(httpServiceAddr)
	client.Transport.(*http.Transport).DisableKeepAlives = true
	for range 300 {
		if status, _ := doRequest(t, client, http.MethodGet, "http://helloworld/hello", ""); status != http.StatusOK {
			t.Fatalf("status = %d, want 200", status)
		}
	}
	hbone.conn.Close()
	testutil.Within(t, testutil.WaitLimit, m.checkInFlightGaugesZero)
	var b strings.Builder
	testutil.NoError(t, m.server.MetricsRegistry().WriteProxy(&b))
	if strings.Contains(b.String(), `response_flags="DC"`) {
		t.Error("a complete request has the response flag DC")
	}
}
