package waypoint_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"

	"golang.org/x/net/http2"
)

// TestAbortedRequestsDoNotAffectOthers verifies that a well-behaved client
// always gets correct responses while other clients abort their requests at
// random. Backends respond early, late, in chunks or not at all. Meanwhile, xDS
// pushes change the filter chain, which makes the proxy check all in-flight
// requests against the new configuration.
//
// The risk is that all clients share one HTTP/2 connection to a pod, and the
// pod limits the stream resets on that connection.
func TestAbortedRequestsDoNotAffectOthers(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	backend := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := r.Header.Get("X-Id")
		switch r.Header.Get("X-Mode") {
		case "early": // before reading the request body
			w.WriteHeader(http.StatusOK)
			fmt.Fprint(w, id)
			return
		case "late":
			time.Sleep(time.Duration(rand.IntN(3000)) * time.Microsecond)
		case "pieces":
			f := w.(http.Flusher)
			for i := 0; i < 5; i++ {
				fmt.Fprint(w, strings.Repeat("x", rand.IntN(5000)))
				f.Flush()
			}
			fmt.Fprint(w, id)
			return
		case "hints":
			w.WriteHeader(http.StatusEarlyHints)
		case "upgrade":
			c, rw, err := http.NewResponseController(w).Hijack()
			if err != nil {
				return
			}
			if rand.IntN(4) == 0 {
				fmt.Fprint(c, "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno")
				_ = c.Close()
				return
			}
			fmt.Fprint(c, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\r\n")
			_, _ = io.CopyN(c, rw, int64(rand.IntN(60000)))
			_ = c.Close()
			return
		case "abort":
			panic(http.ErrAbortHandler)
		}
		b, _ := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s:%s", id, b)
	})
	m.startHBONEPod(podV1IP, httpConnHandler(backend))
	m.startHBONEPod(podV2IP, httpConnHandler(backend))
	m.setEndpoints(httpClusterName, podV1IP+":5000", podV2IP+":5000")
	m.startWaypoint()
	pushed := make(chan bool)
	defer func() { <-pushed }()
	go func() {
		defer close(pushed)
		for i := range 20 {
			m.editMainListener(withDenyPolicyForPath(t, fmt.Sprint("/elsewhere/", i)))
			time.Sleep(100 * time.Millisecond) // time for a few hundred requests
		}
	}()
	var n, good, bad atomic.Int64
	end := time.Now().Add(3 * time.Second)
	var wg sync.WaitGroup
	polite := func(c *http.Client) {
		defer wg.Done()
		for time.Now().Before(end) {
			id := fmt.Sprintf("id%d", n.Add(1))
			mode := []string{"", "late", "hints"}[rand.IntN(3)]
			body := strings.Repeat("b", rand.IntN(3)*rand.IntN(3000))
			req, _ := http.NewRequest(http.MethodGet, "http://helloworld:5000/hello", strings.NewReader(body))
			if body != "" && rand.IntN(2) == 0 {
				req.Body = io.NopCloser(io.MultiReader(strings.NewReader(body[:len(body)/2]),
					strings.NewReader(body[len(body)/2:])))
				req.ContentLength = -1
			}
			req.Header.Set("X-Id", id)
			req.Header.Set("X-Mode", mode)
			resp, err := c.Do(req)
			if err != nil {
				bad.Add(1)
				t.Errorf("request %s (%s) failed: %v", id, mode, err)
				return
			}
			b, err := io.ReadAll(resp.Body)
			_ = resp.Body.Close()
			if err != nil || resp.StatusCode != http.StatusOK || string(b) != id+":"+body {
				bad.Add(1)
				t.Errorf("request %s (%s): response = %d %v %.400q, want 200 with the ID and body echoed",
					id, mode, resp.StatusCode, err, b)
				if bad.Load() > 5 {
					return
				}
				continue
			}
			good.Add(1)
		}
	}
	rude := func(c *http.Client) {
		defer wg.Done()
		for time.Now().Before(end) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Duration(rand.IntN(2500))*time.Microsecond)
			mode := []string{"", "late", "hints", "early", "pieces", "abort"}[rand.IntN(6)]
			pr, pw := io.Pipe()
			go func() {
				_, _ = pw.Write(bytes.Repeat([]byte("r"), rand.IntN(40000)))
				time.Sleep(time.Duration(rand.IntN(1500)) * time.Microsecond)
				_ = pw.Close()
			}()
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://helloworld:5000/hello", pr)
			req.Header.Set("X-Id", "rude")
			req.Header.Set("X-Long", strings.Repeat("l", rand.IntN(3)*rand.IntN(20_000)))
			req.Header.Set("X-Mode", mode)
			if resp, err := c.Do(req); err == nil {
				_, _ = io.CopyN(io.Discard, resp.Body, int64(rand.IntN(3000)))
				_ = resp.Body.Close()
			}
			_ = pr.Close()
			cancel()
		}
	}
	raw := func(c *hboneClient) {
		defer wg.Done()
		for time.Now().Before(end) {
			conn, err := c.openTunnel(httpServiceAddr)
			if err != nil {
				t.Error(err)
				return
			}
			switch rand.IntN(3) {
			case 0:
				fmt.Fprint(conn,
					"GET /hello HTTP/1.1\r\nHost: a\r\nX-Mode: upgrade\r\nConnection: Upgrade\r\nUpgrade: "+
						"websocket\r\n\r\n")
			case 1:
				fmt.Fprint(conn,
					"POST /hello HTTP/1.1\r\nHost: a\r\nX-Mode: early\r\nExpect: 100-continue\r\nContent-Length: "+
						"70000\r\n\r\n")
			case 2:
				fmt.Fprint(conn,
					"POST /hello HTTP/1.1\r\nHost: a\r\nX-Mode: late\r\nTransfer-Encoding: chunked\r\n\r\n")
				for range rand.IntN(20) {
					fmt.Fprintf(conn, "1\r\nx\r\n")
				}
				fmt.Fprintf(conn, "FFFF\r\n")
			}
			go func() {
				_, _ = conn.Write(bytes.Repeat([]byte("r"), rand.IntN(100000)))
				if rand.IntN(2) == 0 {
					_ = conn.CloseWrite()
				}
			}()
			done := time.AfterFunc(time.Duration(rand.IntN(5000))*time.Microsecond, func() {
				if rand.IntN(2) == 0 {
					conn.Reset(http2.ErrCodeCancel)
				} else {
					_ = conn.Close()
				}
			})
			_, _ = io.CopyN(io.Discard, conn, int64(rand.IntN(60000)))
			done.Stop()
			_ = conn.Close()
		}
	}
	var clients []*hboneClient
	for i := range 4 {
		cl := m.newHBONEClient(fmt.Sprintf("polite%d", i))
		wg.Add(2)
		go polite(cl.http1Client(httpServiceAddr))
		go polite(cl.http2Client(httpServiceAddr))
		rc := m.newHBONEClient(fmt.Sprintf("rude%d", i))
		clients = append(clients, cl, rc)
		wg.Add(2)
		go rude(rc.http1Client(httpServiceAddr))
		go rude(rc.http2Client(httpServiceAddr))
		wg.Add(1)
		go raw(rc)
	}
	wg.Wait()
	if good.Load() == 0 {
		t.Error("no request succeeded, want at least one")
	}
	for _, c := range clients {
		c.conn.Close()
	}
	testutil.Within(t, testutil.WaitLimit, m.checkInFlightGaugesZero)
}
