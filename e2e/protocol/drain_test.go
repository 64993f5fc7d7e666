package protocol

import (
	"context"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDrainLosesNoRequests verifies that no request is lost when a waypoint is
// replaced under load. The clients' ztunnels learn of the endpoint's removal
// one second after SIGTERM, and keep opening tunnels to it until then. The
// ztunnels do not retry, and neither do the applications, which send POST
// requests.
func TestDrainLosesNoRequests(t *testing.T) {
	app := backendFromHandler(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // the response echoes the bytes read
		_, _ = fmt.Fprintf(w, "got %s", body)
	}))
	old, next := startProxyAndPod(t, waypointUnderTest(t), app),
		startProxyAndPod(t, waypointUnderTest(t), app)
	before, after := old.newZtunnelPool(), next.newZtunnelPool()
	var withdrawn atomic.Bool
	connect := func(ctx context.Context, _, _ string) (net.Conn, error) {
		if withdrawn.Load() {
			return after.Connect(ctx, next.config.Authority())
		}
		return before.Connect(ctx, old.config.Authority())
	}

	const clients = 24
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var workers sync.WaitGroup
	var sent, lost atomic.Int64
	for i := range clients {
		client := &http.Client{
			Timeout:   defaultTimeout,
			Transport: &http.Transport{DialContext: connect, DisableKeepAlives: i%2 == 0},
		}
		workers.Go(func() {
			defer client.CloseIdleConnections()
			for ctx.Err() == nil {
				sent.Add(1)
				if err := sendPost(client); err != nil {
					lost.Add(1)
					t.Errorf("POST failed (endpoint withdrawn = %t): %v", withdrawn.Load(), err)
				}
				time.Sleep(10 * time.Millisecond)
			}
		})
	}
	awaitRequests := func() {
		n := sent.Load() + 20*clients
		testutil.WaitFor(t, "more requests", func() bool { return sent.Load() >= n })
	}
	awaitRequests()
	withdrawal := time.AfterFunc(time.Second, func() { withdrawn.Store(true) })
	defer withdrawal.Stop()
	ending, cancel := context.WithTimeout(ctx, 2*defaultTimeout)
	defer cancel()
	if err := old.proxy.(proxyproc.ProxyWithGracefulShutdown).Terminate(ending); err != nil {
		t.Error(err)
	}
	awaitRequests()
	stop()
	workers.Wait()
	drained, all := before.ConnCounts()
	t.Logf("%d of %d requests are lost; %d of %d connections to the old waypoint were sent a GOAWAY", lost.Load(),
		sent.Load(), drained, all)
	if drained == 0 {
		t.Error("no client received a drain signal, want at least one")
	}
}

func sendPost(client *http.Client) error {
	resp, err := client.Post("http://helloworld:5000/hello", "text/plain", strings.NewReader("this"))
	if err != nil {
		return err
	}
	body, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close() // the body has been read
	if err == nil && (resp.StatusCode != http.StatusOK || string(body) != "got this") {
		err = fmt.Errorf("response = %s %q, want 200 \"got this\"", resp.Status, body)
	}
	return err
}

// newZtunnelPool returns a client-side HBONE connection pool that is as strict
// as a real ztunnel.
func (e *proxyTestEnv) newZtunnelPool() *ztun.Pool {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(e.ca.RootPEM)
	p := &ztun.Pool{
		TunnelOpenDelay: 2 * time.Millisecond,
		Identity: &ztun.Identity{
			SPIFFE:      e.clientIdentity.SPIFFE,
			Certificate: e.clientIdentity.Certificate,
			Roots:       roots,
		},
		ResolveNextHop: func(context.Context) (string, error) { return e.config.HBONEAddress(), nil },
		Dial: func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		},
	}
	e.t.Cleanup(p.Close)
	return p
}
