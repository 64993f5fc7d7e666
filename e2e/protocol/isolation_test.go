package protocol

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/net/http2"
)

// TestResponsesAreNeverMixedUp verifies that no client receives another
// client's response, while clients cancel at random and the pod responds before
// reading the request or aborts its response.
func TestResponsesAreNeverMixedUp(t *testing.T) {
	e := startProxyAndPod(t, waypointUnderTest(t), func(c net.Conn) {
		l := &singleConnListener{conns: make(chan net.Conn, 1)}
		l.conns <- c
		// Runs until the process exits.
		_ = (&http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(serveRandomResponse)}).Serve(l)
	})
	stopBystander := startWellBehavedClient(t, e)
	addr := e.startTunnelForwarder().String()
	dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, network, addr)
	}
	var requests, complete atomic.Int64
	var all sync.WaitGroup
	for i := range 16 {
		var rt http.RoundTripper = &http.Transport{
			DialContext:           dial,
			DisableCompression:    true,
			ExpectContinueTimeout: time.Millisecond,
		}
		if i%2 == 0 {
			rt = &http2.Transport{
				AllowHTTP:          true,
				DisableCompression: true,
				DialTLSContext: func(ctx context.Context, network, addr string, _ *tls.Config) (net.Conn, error) {
					return dial(ctx, network, addr)
				},
			}
		}
		for range 2 {
			all.Go(func() {
				for end := time.Now().Add(2 * time.Second); time.Now().Before(end); {
					id := strconv.FormatInt(requests.Add(1), 10)
					ok, err := sendRandomRequest(t.Context(), rt, id)
					if err != nil {
						t.Error(err)
						return
					}
					if ok {
						complete.Add(1)
					}
				}
			})
		}
	}
	all.Wait()
	stopBystander(t)
	t.Logf("%d of %d responses were complete", complete.Load(), requests.Load())
	if complete.Load() == 0 {
		t.Error("received no complete response, want at least one")
	}
}

// sendRandomRequest sends a random request and may cancel it at any time. It
// reports whether the response was complete, and returns an error if the
// response belongs to another request.
func sendRandomRequest(ctx context.Context, rt http.RoundTripper, id string) (ok bool, err error) {
	if rand.IntN(3) > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Duration(rand.IntN(8000))*time.Microsecond)
		defer cancel()
	}
	var body io.Reader
	method := http.MethodGet
	switch rand.IntN(4) {
	case 0:
		method = http.MethodPost
		body = strings.NewReader(strings.Repeat("b", rand.IntN(200_000)))
	case 1:
		// Sent with chunked encoding.
		method = http.MethodPut
		body = io.MultiReader(strings.NewReader(strings.Repeat("c", rand.IntN(100_000))))
	case 2:
		method = http.MethodHead
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://a/"+id, body)
	if err != nil {
		return false, err
	}
	req.Header.Set("X-Id", id)
	if body != nil && rand.IntN(3) == 0 {
		req.Header.Set("Expect", "100-continue")
	}
	resp, err := rt.RoundTrip(req)
	if err != nil {
		return false, nil //nolint:nilerr // canceled or aborted
	}
	defer func() { _ = resp.Body.Close() }() // the body may be unread
	if resp.StatusCode >= 500 {
		return false, nil
	}
	if got := resp.Header.Get("X-Id"); got != id {
		return false, fmt.Errorf("request %s got the response to %q, want its own: %v", id, got, resp)
	}
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		return false, nil //nolint:nilerr // canceled or aborted
	}
	if rest := strings.ReplaceAll(string(b), id+" ", ""); rest != "" {
		return false, fmt.Errorf("request %s got the body %.100q, want its own", id, rest)
	}
	return true, nil
}

// serveRandomResponse responds in a randomly chosen manner, for example early,
// late, without a body or by aborting.
func serveRandomResponse(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/bystander" {
		_, _ = io.WriteString(w, "hello\n") // the client may have disconnected
		return
	}
	id := r.Header.Get("X-Id")
	w.Header().Set("X-Id", id)
	if rand.IntN(2) == 0 {
		_, _ = io.CopyN(io.Discard, r.Body, rand.Int64N(200_000))
	}
	switch rand.IntN(9) {
	case 0:
		w.WriteHeader(http.StatusNoContent)
		return
	case 1:
		w.WriteHeader(http.StatusNotModified)
		return
	case 2:
		w.WriteHeader(http.StatusEarlyHints)
	case 3:
		time.Sleep(time.Duration(rand.IntN(5000)) * time.Microsecond)
	case 4:
		w.Header().Set("Connection", "close")
	case 5:
		panic(http.ErrAbortHandler)
	}
	text := strings.Repeat(id+" ", rand.IntN(20_000))
	if rand.IntN(2) == 0 {
		w.Header().Set("Content-Length", strconv.Itoa(len(text)))
	}
	half := rand.IntN(len(text) + 1)
	_, _ = io.WriteString(w, text[:half])
	if rand.IntN(6) == 0 {
		panic(http.ErrAbortHandler)
	}
	_, _ = io.WriteString(w, text[half:])
}
