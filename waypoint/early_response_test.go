package waypoint_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestInvalidResponseDuringStalledUpload verifies that the client does not hang
// if the endpoint sends an invalid response body and does not read the request
// body. The client must see that the response is broken.
func TestInvalidResponseDuringStalledUpload(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters)
	responseBegan := make(chan struct{})
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReaderSize(c, 100)); err == nil {
			time.Sleep(300 * time.Millisecond) // let the upload stall
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n")
			<-responseBegan
			fmt.Fprint(c, "nonsense\r\n")
		}
		<-t.Context().Done()
		_ = c.Close()
	})
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	conn, err := m.newHBONEClient("sleep").openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	fmt.Fprint(conn, "POST /hello HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000000\r\n\r\n")
	go func() {
		block := make([]byte, 32<<10)
		for err := error(nil); err == nil; {
			_, err = conn.Write(block)
		}
	}()
	ended := make(chan error, 1)
	go func() {
		_, err := conn.Read(make([]byte, 1))
		close(responseBegan)
		if err == nil {
			_, err = io.Copy(io.Discard, conn)
		}
		ended <- err
	}()
	select {
	case err := <-ended:
		if err == nil || errors.Is(err, io.EOF) {
			t.Error("a truncated response ended cleanly, want an error")
		}
	case <-time.After(10 * time.Second):
		t.Error("the client is still reading an invalid response after 10s, want an error")
		conn.(interface{ Reset(message.ResetCode) }).Reset(message.Cancel)
	}
}

// TestDurationMetricStopsAtEarlyResponse verifies that the request duration
// metric stops when the response is complete, even if the client has not
// finished sending a body that is no longer needed.
func TestDurationMetricStopsAtEarlyResponse(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
		}
		<-t.Context().Done()
		_ = c.Close()
	})
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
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

// TestEarlyResponseSurvivesUpstreamClose verifies that the client gets the
// response of an endpoint that responds immediately and closes the connection
// without reading the upload. The endpoint's kernel resets the connection right
// after the response.
func TestEarlyResponseSurvivesUpstreamClose(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters)
	m.startHBONEPod(podV1IP, func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 413 Payload Too Large\r\nConnection: close\r\nContent-Length: 8\r\n\r\ntoo much")
		}
		_ = c.Close()
	})
	m.setEndpoints(httpClusterName, podV1IP+":5000")
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	for name, protocol := range map[string]func(*hboneClient, string) *http.Client{
		"HTTP/1.1": (*hboneClient).http1Client, "HTTP/2": (*hboneClient).http2Client,
	} {
		for size := 1000; size < 3<<20; size += 100_000 {
			// Use a new client each time, because the rest of an upload may
			// fill the connection's output buffer.
			cl := m.newHBONEClient("sleep")
			status, body := doRequest(t, protocol(cl, httpServiceAddr), http.MethodPost, "http://helloworld:5000/hello",
				strings.Repeat("x", size))
			if status != http.StatusRequestEntityTooLarge || body != "too much" {
				t.Errorf(`%s, %d bytes: response = %d %q, want 413 "too much"`, name, size, status, body)
			}
			cl.conn.Close(nil)
		}
	}
	testutil.Eventually(t, "nothing is left of it all", m.checkInFlightGaugesZero)
}

// TestDeniedUploadReceivesResponse verifies that a client can read the error
// response to a denied upload, even if it sends the whole body before reading.
// The client uses a TCP connection, which the kernel resets if it is closed
// with unread data.
func TestDeniedUploadReceivesResponse(t *testing.T) {
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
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
			var conn net.Conn
			testutil.Eventually(t, "what the client has sent before leaves room for more", func() (err error) {
				conn, err = c.openTunnel(httpServiceAddr)
				return err
			})
			done := make(chan struct{})
			connectTunnelToApp(conn.(message.TransportConn), func(c net.Conn) {
				defer close(done)
				defer func() { _ = c.Close() }()
				_ = c.SetDeadline(time.Now().Add(20 * time.Second))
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
			<-done
		})
	}
}
