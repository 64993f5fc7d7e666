//go:build alone

package waypoint_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestStartsWhileWasmRegistryIsDown verifies that a Wasm registry that is down
// does not keep a new pod from serving its other Services. The kubelet would
// restart the pod after 30 seconds.
func TestStartsWhileWasmRegistryIsDown(t *testing.T) {
	modules := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer modules.Close()
	m := newSampleMesh(t, removeRBACFilters, addWasmPluginFilter)
	m.pushWasmPluginConfig(modules.URL, "")
	began := time.Now()
	m.startWaypoint()
	if took := time.Since(began); took > 25*time.Second {
		t.Errorf("ready after %s, want at most 25s", took)
	}
	status, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), http.MethodGet,
		"http://"+httpServiceAddr+"/hello/world", "")
	if status != http.StatusInternalServerError {
		t.Errorf("got status %d without the plugin, want 500", status)
	}
}

// TestDurationMetricStopsAtEarlyResponse verifies that the request duration
// metric stops when the response is complete, even if the client has not
// finished sending a body that is no longer needed.
func TestDurationMetricStopsAtEarlyResponse(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters)
	m.startBackend(func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		}
		<-t.Context().Done()
		_ = c.Close()
	})
	m.startWaypoint()
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "POST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nhalf")
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	testutil.NoError(t, err)
	if _, err = io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("response = %v, %v, want a complete 200", resp.Status, err)
	}
	_ = resp.Body.Close() // already read to the end
	const name = "istio_request_duration_milliseconds_sum{"
	testutil.Eventually(t, "the request's metrics", func() error {
		var b strings.Builder
		testutil.NoError(t, m.server.MetricsRegistry().WriteProxy(&b))
		_, rest, found := strings.Cut(b.String(), name)
		if !found {
			return fmt.Errorf("no %s", name)
		}
		line, _, _ := strings.Cut(rest, "\n")
		ms, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
		if err != nil || ms > 900 {
			t.Errorf("request duration = %v ms (error: %v), want at most 900", ms, err)
		}
		return nil
	})
}

// TestDeniedUploadReceivesResponse verifies that a client can read the error
// response to a denied upload, even if it sends the whole body before reading.
// The client uses a TCP connection, which the kernel resets if it is closed
// with unread data.
func TestDeniedUploadReceivesResponse(t *testing.T) {
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startWaypoint()
	c := m.newHBONEClient("sleep")
	const size = 8 << 20
	body := strings.Repeat("x", size)
	for name, request := range map[string]string{
		"with a length":          fmt.Sprintf("Content-Length: %d\r\n\r\n%s", size, body),
		"in chunks":              fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", size, body),
		"that asks for a 100":    fmt.Sprintf("Expect: 100-continue\r\nContent-Length: %d\r\n\r\n%s", size, body),
		"with a bad head":        fmt.Sprintf("Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n%s", body),
		"with Connection: close": fmt.Sprintf("Connection: close\r\nContent-Length: %d\r\n\r\n%s", size, body),
	} {
		t.Run(name, func(t *testing.T) {
			conn, err := c.openTunnel(httpServiceAddr)
			testutil.NoError(t, err)
			c := testutil.Must(conn.Socket())
			defer func() { _ = c.Close() }()
			_ = c.SetDeadline(time.Now().Add(testutil.WaitLimit))
			if _, err := io.WriteString(c, "POST /hello HTTP/1.1\r\nHost: a\r\n"+request); err != nil {
				t.Errorf("writing the request: %v", err)
			}
			resp, err := http.ReadResponse(bufio.NewReader(c), nil)
			if err != nil {
				t.Errorf("ReadResponse() failed: %v", err)
				return
			}
			_, err = io.Copy(io.Discard, resp.Body)
			_ = resp.Body.Close() // already read to the end
			if err != nil || resp.StatusCode/100 != 4 {
				t.Errorf("response = %v, %v, want a complete 4xx", resp.Status, err)
			}
		})
	}
}
