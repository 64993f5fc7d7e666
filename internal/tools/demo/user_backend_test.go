package demo

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
)

// dialDemoWithBackend starts a demo without policies whose Service is served by
// h, and returns a connection to the demo's listener.
func dialDemoWithBackend(t *testing.T, h http.HandlerFunc) (net.Conn, *bufio.Reader) {
	t.Helper()
	backend := httptest.NewServer(h)
	t.Cleanup(backend.Close)
	o := testOptions(&bytes.Buffer{})
	o.Backends = map[string]string{"helloworld": backend.Listener.Addr().String()}
	d, _ := startWithManifests(t, o, nil)
	c, err := net.Dial("tcp", d.requestFrontend.addr())
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	testutil.NoError(t, c.SetDeadline(time.Now().Add(testutil.WaitLimit)))
	return c, bufio.NewReader(c)
}

func readResponse(t *testing.T, in *bufio.Reader, wantStatus int) io.Reader {
	t.Helper()
	resp, err := http.ReadResponse(in, nil) //nolint:bodyclose // the connection is closed instead
	testutil.NoError(t, err)
	if resp.StatusCode != wantStatus {
		t.Fatalf("status = %d, want %d", resp.StatusCode, wantStatus)
	}
	return resp.Body
}

func expectText(t *testing.T, body io.Reader, want string) {
	t.Helper()
	got := make([]byte, len(want))
	_, err := io.ReadFull(body, got)
	testutil.NoError(t, err)
	if string(got) != want {
		t.Fatalf("received %q, want %q", got, want)
	}
}

// echoAsReceived returns each part of the request body as soon as it arrives.
func echoAsReceived(w http.ResponseWriter, r *http.Request) {
	control := http.NewResponseController(w)
	_ = control.EnableFullDuplex()
	part := make([]byte, 100)
	for {
		n, err := r.Body.Read(part)
		_, _ = w.Write(part[:n])
		_ = control.Flush()
		if err != nil {
			return
		}
	}
}

func TestBackendSeesClientDisconnect(t *testing.T) {
	started := make(chan bool)
	canceled := make(chan bool, 1)
	c, _ := dialDemoWithBackend(t, func(_ http.ResponseWriter, r *http.Request) {
		close(started)
		select {
		case <-r.Context().Done():
			canceled <- true
		case <-time.After(testutil.WaitLimit):
			canceled <- false
		}
	})
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
	<-started
	testutil.NoError(t, c.Close())
	if !<-canceled {
		t.Error("the backend's request was not canceled")
	}
}

func TestClientGetsOneContinue(t *testing.T) {
	c, in := dialDemoWithBackend(t, echoAsReceived)
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: localhost\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
	readResponse(t, in, http.StatusContinue)
	fmt.Fprint(c, "body")
	expectText(t, readResponse(t, in, http.StatusOK), "body")
}

func TestResponseStartsDuringUpload(t *testing.T) {
	c, in := dialDemoWithBackend(t, echoAsReceived)
	fmt.Fprint(c, "GET / HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n3\r\none\r\n")
	body := readResponse(t, in, http.StatusOK)
	expectText(t, body, "one")
	fmt.Fprint(c, "3\r\ntwo\r\n")
	expectText(t, body, "two")
}

func TestBackendForServiceWithoutPodsIsRejected(t *testing.T) {
	mesh := &manifests.Mesh{Services: []*manifests.Service{{Namespace: "shop", Name: "app"}}}
	_, err := mesh.BackendsByPodIP(map[string]string{"app": "127.0.0.1:9004"})
	if want := "Service shop/app selects no pod"; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("error = %v, want it to contain %q", err, want)
	}
}
