package waypoint_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// A fakeZtunnel imitates a client's ztunnel. It uses one connection to the
// waypoint for as long as that connection accepts new tunnels, and then
// connects to the next waypoint replica. It never resends data.
type fakeZtunnel struct {
	waypointReplicas []*fakeMeshEnvironment

	mu           sync.Mutex
	activeClient *hboneClient
	dialCount    int
}

func (z *fakeZtunnel) currentClient() *hboneClient {
	z.mu.Lock()
	defer z.mu.Unlock()
	if z.activeClient == nil || z.activeClient.conn.GoAwayReceived() {
		z.activeClient = z.waypointReplicas[z.dialCount%len(z.waypointReplicas)].newHBONEClient("sleep")
		z.dialCount++
	}
	return z.activeClient
}

// openTunnel opens a tunnel to the HTTP port. It retries if the selected
// connection has just stopped accepting tunnels, because nothing was sent in
// that case.
func (z *fakeZtunnel) openTunnel() (net.Conn, error) {
	for {
		c, err := z.currentClient().openTunnel(httpServiceAddr)
		if !errors.Is(err, hbonepeer.ErrConnFull) {
			return c, err
		}
	}
}

func (z *fakeZtunnel) newTunneledHTTPClient() *http.Client {
	return &http.Client{
		Timeout: testutil.WaitLimit,
		Transport: &http.Transport{
			DialContext:       func(context.Context, string, string) (net.Conn, error) { return z.openTunnel() },
			DisableKeepAlives: true,
		},
	}
}

// TestConnectionRotationSpreadsLoad verifies that a client loses no requests
// when its connections repeatedly reach their lifetime limit. This includes a
// long request that outlasts many rotations. It also verifies that two replicas
// share the load, although the client uses only one connection at a time.
func TestConnectionRotationSpreadsLoad(t *testing.T) {
	for name, life := range map[string]compiled.ConnectionLifetime{
		"by number": {MaxRequests: 20, Jitter: 50},
		"by age":    {Duration: 50 * time.Millisecond, Jitter: 50},
	} {
		t.Run(name, func(t *testing.T) {
			z := &fakeZtunnel{}
			release := make(chan struct{})
			var served [2]atomic.Int64
			for i := range served {
				m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
				m.connLifetime = life
				m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
					served[i].Add(1)
					if r.URL.Path == "/hello/long" {
						w.WriteHeader(http.StatusOK)
						_ = http.NewResponseController(w).Flush() // an error shows at the client
						<-release
					}
					fmt.Fprint(w, "done")
				})
				m.startWaypoint()
				z.waypointReplicas = append(z.waypointReplicas, m)
			}
			patient := z.newTunneledHTTPClient()
			patient.Timeout = 0 // the request lasts as long as the load
			long, err := patient.Get("http://helloworld:5000/hello/long")
			testutil.NoError(t, err)

			requests, rotations := int64(1000), 20
			if testing.Short() {
				requests = 200
			}
			var done atomic.Int64
			const clients = 8
			failed := make(chan error, clients)
			for range clients {
				go func() {
					failed <- func() error {
						c := z.newTunneledHTTPClient()
						for done.Add(1) <= requests || z.connectionCount() < rotations {
							resp, err := c.Get("http://helloworld:5000/hello")
							if err != nil {
								return err
							}
							body, err := io.ReadAll(resp.Body)
							err = errors.Join(err, resp.Body.Close())
							if err != nil || resp.StatusCode != http.StatusOK || string(body) != "done" {
								return fmt.Errorf("%d %q %w", resp.StatusCode, body, err)
							}
						}
						return nil
					}()
				}()
			}
			for range clients {
				if err := <-failed; err != nil {
					t.Errorf("a request failed after %d requests and %d connections: %v",
						done.Load(), z.connectionCount(), err)
				}
			}
			close(release)
			body, err := io.ReadAll(long.Body)
			if err := errors.Join(err, long.Body.Close()); err != nil || string(body) != "done" {
				t.Errorf(`body of the long request = %q, %v, want "done"`, body, err)
			}
			a, b := served[0].Load(), served[1].Load()
			t.Logf("%d connections; the replicas have served %d and %d requests", z.connectionCount(), a, b)
			if min(a, b) < (a+b)/5 {
				t.Errorf("the replicas served %d and %d requests, want at least a fifth each", a, b)
			}
		})
	}
}

func (z *fakeZtunnel) connectionCount() int {
	z.mu.Lock()
	defer z.mu.Unlock()
	return z.dialCount
}

// TestConnectionLifetimeFromXDS verifies that lifetime limits from xDS replace
// those in Config, both on the HBONE port and for connections inside a tunnel.
func TestConnectionLifetimeFromXDS(t *testing.T) {
	t.Parallel()
	options := func(edit func(*corev3.HttpProtocolOptions)) func(*listenerv3.Listener) {
		return func(l *listenerv3.Listener) {
			for _, c := range l.GetFilterChains() {
				for _, f := range c.GetFilters() {
					var h hcmv3.HttpConnectionManager
					if !f.GetTypedConfig().MessageIs(&h) {
						continue
					}
					testutil.NoError(t, f.GetTypedConfig().UnmarshalTo(&h))
					if h.CommonHttpProtocolOptions == nil {
						h.CommonHttpProtocolOptions = &corev3.HttpProtocolOptions{}
					}
					edit(h.CommonHttpProtocolOptions)
					a := testutil.Any(&h)
					f.ConfigType = &listenerv3.Filter_TypedConfig{TypedConfig: a}
				}
			}
		}
	}
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.connLifetime = compiled.ConnectionLifetime{MaxRequests: 1}
	m.editListener("connect_terminate", options(func(o *corev3.HttpProtocolOptions) {
		o.MaxRequestsPerConnection = wrapperspb.UInt32(5)
	}))
	m.editMainListener(options(func(o *corev3.HttpProtocolOptions) {
		o.MaxRequestsPerConnection = wrapperspb.UInt32(3)
	}))
	m.startWaypoint()

	get := func(c *http.Client) (closed bool, err error) {
		resp, err := c.Get("http://helloworld:5000/hello")
		if err != nil {
			return false, err
		}
		_, err = io.Copy(io.Discard, resp.Body)
		return resp.Close, errors.Join(err, resp.Body.Close())
	}
	cl := m.newHBONEClient("sleep")
	for i := range 4 {
		c := cl.singleTunnelClient(t)
		for k := range 3 {
			closed, err := get(c)
			testutil.NoError(t, err)
			if closed != (k == 2) {
				t.Errorf("tunnel %d, request %d of 3: Connection: close = %t, want %v", i, k+1, closed, k == 2)
			}
		}
	}
	if cl.conn.GoAwayReceived() {
		t.Fatal("the connection has ended before its fifth tunnel")
	}
	doRequest(t, cl.http1Client(httpServiceAddr), "GET", "http://helloworld:5000/hello", "")
	testutil.WaitFor(t, "GOAWAY after the fifth tunnel", func() bool { return cl.conn.GoAwayReceived() })

	// Now limit the age, with jitter, of both the HBONE connection and the
	// connections inside its tunnels.
	aged := options(func(o *corev3.HttpProtocolOptions) {
		o.MaxRequestsPerConnection = nil
		o.MaxConnectionDuration = durationpb.New(50 * time.Millisecond)
		o.MaxConnectionDurationJitter = &typev3.Percent{Value: 10}
	})
	m.editListener("connect_terminate", aged)
	m.editMainListener(aged)
	// Retry until the new limits are active.
	testutil.Eventually(t, "GOAWAY and Connection: close at the maximum age", func() error {
		cl := m.newHBONEClient("sleep")
		c := cl.http1Client(httpServiceAddr)
		// The connection may expire before its first tunnel opens.
		if _, err := get(c); err != nil {
			return err
		}
		time.Sleep(60 * time.Millisecond)
		closed, err := get(c)
		if err == nil && (!closed || !cl.conn.GoAwayReceived()) {
			return errConditionNotMet
		}
		return err
	})
}
