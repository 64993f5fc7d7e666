//go:build alone

package protocol

import (
	"bytes"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The tests in this file check that the proxy gives up neither requests nor
// retries while it has memory for them.

// These are the limits that the proxy derives from containers of 1 GiB and
// 256 MiB.
const (
	defaultPodMemory = "GOMEMLIMIT=921MiB"
	smallPodMemory   = "GOMEMLIMIT=230MiB"
)

// newClient returns an HTTP client with the given service account.
func (e *proxyTestEnv) newClient(account string, useHTTP2 bool) *http.Client {
	id, err := e.ca.Issue("default", account)
	testutil.NoError(e.t, err)
	config := id.TLSConfig("")
	pool := &hbonepeer.Pool{Dial: func() (net.Conn, error) { return tls.Dial("tcp", e.config.HBONEAddress(), config) }}
	e.t.Cleanup(pool.Close)
	c := hbonepeer.NewHTTPClient(func(context.Context) (net.Conn, error) {
		s, err := pool.Connect(e.config.Authority())
		if err != nil {
			return nil, err
		}
		return hbonepeer.Tunnel{Stream: s}, nil
	}, useHTTP2)
	c.Timeout = heavyTimeout
	return c
}

// postOK sends a request, and returns an error unless it gets status 200.
func postOK(ctx context.Context, c *http.Client, path string, body []byte) error {
	resp, err := c.Do(newRequest(ctx, path, bytes.NewReader(body)))
	if err != nil {
		return err
	}
	_ = resp.Body.Close() // only the status matters
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("POST %s: got %s, want 200", path, resp.Status)
	}
	return nil
}

// A restartingPod holds the first attempt of each upload until fail is closed,
// and then responds with 503.
type restartingPod struct {
	seen    sync.Map
	arrived atomic.Int64
	fail    chan struct{}
}

func startRestartingPod(t *testing.T, memory string) (*proxyTestEnv, *restartingPod) {
	p := &restartingPod{fail: make(chan struct{})}
	app := serve(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the client reports a failure
		if _, isRetry := p.seen.LoadOrStore(r.URL.Path, true); isRetry {
			return
		}
		p.arrived.Add(1)
		select {
		case <-p.fail:
		case <-r.Context().Done():
		}
		w.WriteHeader(http.StatusServiceUnavailable)
	})
	retryOn5xx := func(r *testmesh.XDSResources) {
		removeRBACFilters(r)
		r.ForEachJSONObject(func(o map[string]any) {
			if _, ok := o["num_retries"]; ok {
				o["retry_on"] = "5xx"
			}
		})
	}
	return startEnvWithConfigEdit(t, waypointUnderTest(t), app, retryOn5xx, memory), p
}

// upload starts count uploads of 500 KB from a new client, and returns when the
// pod holds all of them.
func (p *restartingPod) upload(e *proxyTestEnv, account string, count int) *errgroup.Group {
	client := e.newClient(account, false)
	body := make([]byte, 500_000)
	want := p.arrived.Load() + int64(count)
	var g errgroup.Group
	for i := range count {
		g.Go(func() error { return postOK(e.t.Context(), client, fmt.Sprint("/", account, i), body) })
	}
	waitForCount(e.t, "uploads", &p.arrived, want)
	return &g
}

// waitForCount waits until n has reached want.
func waitForCount(t *testing.T, what string, n *atomic.Int64, want int64) {
	t.Helper()
	testutil.Within(t, heavyTimeout, func() error {
		if got := n.Load(); got < want {
			return fmt.Errorf("received %d %s, want %d", got, what, want)
		}
		return nil
	})
}

func TestConcurrentUploadsAreRetried(t *testing.T) {
	e, pod := startRestartingPod(t, defaultPodMemory)
	uploads := pod.upload(e, "uploader", 200)
	close(pod.fail)
	testutil.NoError(t, uploads.Wait())
}

// The first client uploads more than the proxy's whole memory.
func TestUploadsLeaveOtherClientsTheirRetries(t *testing.T) {
	e, pod := startRestartingPod(t, "GOMEMLIMIT=128MiB")
	heavy := pod.upload(e, "heavy", 300)
	light := pod.upload(e, "light", 8)
	close(pod.fail)
	testutil.NoError(t, light.Wait())
	if heavy.Wait() == nil {
		t.Error("all uploads of the heavy client were retried, want some to exceed its share")
	}
}

// newStartFuncForLongPollPod returns a function that starts an HTTP/2 pod. It
// counts the requests for /poll in arrived, and holds them until release is
// closed. Go's server would drop connections on a busy machine, because it waits
// only 2 seconds for their SETTINGS.
func newStartFuncForLongPollPod(t *testing.T, arrived *atomic.Int64, release chan struct{}) func(string, *tls.Config) {
	options := h2.Options{
		MaxConcurrentStreams: 1000,
		PrefaceTimeout:       heavyTimeout,
		Logger:               slog.New(slog.DiscardHandler),
	}
	respond := func(s *h2.Stream) {
		var h message.Head
		if _, err := s.ReadHead(&h); err != nil {
			return // the proxy disconnected
		}
		if h.Path == "/poll" {
			arrived.Add(1)
			select {
			case <-release:
			case <-t.Context().Done():
			}
		}
		if s.WriteHead(&message.Head{Status: http.StatusOK}, true) == nil {
			_ = s.Flush() // the client reports a failure
		}
	}
	return func(addr string, config *tls.Config) {
		startStrictHBONEPod(t, addr, config, new(atomic.Int64), func(c net.Conn) {
			_ = h2.NewServer(c, options, respond).Serve() // returns when the proxy disconnects
		})
	}
}

// allowSlowConnects raises the connect timeout, because the pod shares the
// machine with thousands of clients.
func allowSlowConnects(r *testmesh.XDSResources) {
	removeRBACFilters(r)
	r.ForEachJSONObject(func(o map[string]any) {
		if _, ok := o["connect_timeout"]; ok {
			o["connect_timeout"] = fmt.Sprint(heavyTimeout.Seconds(), "s")
		}
	})
}

// TestBurstOfLongPolls opens many long polls at once, as clients do when the
// waypoint restarts. A light client sends concurrent requests meanwhile, which
// must succeed even if the long polls do not fit.
func TestBurstOfLongPolls(t *testing.T) {
	for _, tc := range []struct {
		name, memory string
		polls        int
		fit          bool
	}{
		{"default pod", defaultPodMemory, 22_000, true},
		{"small pod", smallPodMemory, 5000, true},
		{"overload", "GOMEMLIMIT=64MiB", 5000, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var settled atomic.Int64 // long polls that have arrived or failed
			release := make(chan struct{})
			pod := newStartFuncForLongPollPod(t, &settled, release)
			e := startEnvWithPortProtocol(t, waypointUnderTest(t), testmesh.HTTP2, pod,
				allowSlowConnects, tc.memory)
			clients := make([]*http.Client, tc.polls/88) // below the stream limit
			for k := range clients {
				clients[k] = e.newClient(fmt.Sprint("heavy", k%4), true)
				testutil.NoError(t, postOK(t.Context(), clients[k], "/", nil))
			}

			var light, polls errgroup.Group
			lightClient := e.newClient("light", true)
			for range 8 {
				light.Go(func() error {
					for settled.Load() < int64(tc.polls) {
						if err := postOK(t.Context(), lightClient, "/", nil); err != nil {
							return err
						}
						time.Sleep(10 * time.Millisecond)
					}
					return nil
				})
			}
			for k := range tc.polls {
				polls.Go(func() error {
					defer settled.Add(1)
					return postOK(t.Context(), clients[k%len(clients)], "/poll", nil)
				})
			}
			waitForCount(t, "long polls", &settled, int64(tc.polls))
			if err := light.Wait(); err != nil {
				t.Errorf("the light client failed: %v", err)
			}
			close(release)
			if err := polls.Wait(); (err == nil) != tc.fit {
				t.Errorf("first error of a long poll = %v, want success: %t", err, tc.fit)
			}
		})
	}
}
