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

	"golang.org/x/net/http2"
)

// TestInvalidResponseDuringStalledUpload verifies that the client does not hang
// if the endpoint sends an invalid response body and does not read the request
// body. The client must see that the response is broken.
func TestInvalidResponseDuringStalledUpload(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	responseBegan := make(chan struct{})
	m.startBackend(func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReaderSize(c, 100)); err == nil {
			time.Sleep(300 * time.Millisecond) // let the upload stall
			fmt.Fprint(c, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n")
			<-responseBegan
			fmt.Fprint(c, "nonsense\r\n")
		}
		<-t.Context().Done()
		_ = c.Close()
	})
	m.startWaypoint()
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
	case <-time.After(testutil.WaitLimit):
		t.Error("the client is still reading an invalid response, want an error")
		conn.Reset(http2.ErrCodeCancel)
	}
}

// TestEarlyResponseSurvivesUpstreamClose verifies that the client gets the
// response of an endpoint that responds immediately and closes the connection
// without reading the upload. The endpoint's kernel resets the connection right
// after the response.
func TestEarlyResponseSurvivesUpstreamClose(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startBackend(func(c net.Conn) {
		if _, err := http.ReadRequest(bufio.NewReader(c)); err == nil {
			fmt.Fprint(c, "HTTP/1.1 413 Payload Too Large\r\nConnection: close\r\nContent-Length: 8\r\n\r\ntoo much")
		}
		_ = c.Close()
	})
	m.startWaypoint()
	for name, protocol := range map[string]func(*hboneClient, string) *http.Client{
		"HTTP/1.1": (*hboneClient).http1Client, "HTTP/2": (*hboneClient).http2Client,
	} {
		for size := 1000; size < 3<<20; size += 3 << 20 / testutil.Scaled(30) {
			// Use a new client each time, because the rest of an upload may
			// fill the connection's output buffer.
			cl := m.newHBONEClient("sleep")
			status, body := doRequest(t, protocol(cl, httpServiceAddr), http.MethodPost, "http://helloworld:5000/hello",
				strings.Repeat("x", size))
			if status != http.StatusRequestEntityTooLarge || body != "too much" {
				t.Errorf(`%s, %d bytes: response = %d %q, want 413 "too much"`, name, size, status, body)
			}
			cl.conn.Close()
		}
	}
	testutil.Within(t, testutil.WaitLimit, m.checkInFlightGaugesZero)
}
