package fake

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// allowPathPolicy returns an AuthorizationPolicy that allows only path and
// /always.
func allowPathPolicy(path string) string {
	return `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: changing}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: ALLOW
  rules: [{to: [{operation: {paths: [/always, ` + path + `]}}]}]
`
}

// echoPodManifest returns the manifest of the pod echo-v2 with the given
// readiness.
func echoPodManifest(ready bool) string {
	return fmt.Sprintf(`
apiVersion: v1
kind: Pod
metadata: {name: echo-v2, labels: {app: echo, version: v2}}
spec:
  serviceAccountName: echo
  containers: [{name: app, image: echo, ports: [{containerPort: 8080}]}]
status:
  podIP: 10.244.0.3
  conditions: [{type: Ready, status: %q}]
`, map[bool]string{true: "True", false: "False"}[ready])
}

// A keepAliveClient is an HTTP client with a single connection. It counts the
// tunnels that it opens.
type keepAliveClient struct {
	*http.Client
	tunnelCount atomic.Int64
}

func (m *Mesh) newKeepAliveClient(pod, addr string, h2 bool) *keepAliveClient {
	k := &keepAliveClient{Client: m.ClientPod(pod).HTTPClient(addr, h2)}
	tr := k.Transport.(*http.Transport)
	dial := tr.DialContext
	tr.DialContext = func(ctx context.Context, n, a string) (net.Conn, error) {
		k.tunnelCount.Add(1)
		return dial(ctx, n, a)
	}
	if !h2 {
		k.Transport = &singleConnTransport{dial: tr.DialContext}
	}
	return k
}

// A singleConnTransport sends HTTP/1.1 requests over one tunnel until the
// waypoint closes it. http.Transport is unsuitable, because it discards a
// connection if one of its goroutines is not scheduled within 50 ms of the end
// of a request.
type singleConnTransport struct {
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
	conn net.Conn // if nil, the next request dials
	r    *bufio.Reader
}

// RoundTrip sends q and returns the response, whose body it has already read
// and discarded.
func (ct *singleConnTransport) RoundTrip(q *http.Request) (a *http.Response, err error) {
	if ct.conn == nil {
		if ct.conn, err = ct.dial(q.Context(), "tcp", q.Host); err != nil {
			return nil, err
		}
		ct.r = bufio.NewReader(ct.conn)
	}
	conn := ct.conn
	defer context.AfterFunc(q.Context(), func() { _ = conn.Close() })()
	if err = q.Write(conn); err == nil {
		a, err = http.ReadResponse(ct.r, q)
	}
	if err == nil {
		_, err = io.Copy(io.Discard, a.Body)
		a.Body = http.NoBody
	}
	if err != nil || a.Close {
		_ = conn.Close() // the connection is no longer usable
		ct.conn = nil
	}
	if err != nil {
		return nil, err
	}
	return a, nil
}

func (k *keepAliveClient) get(path string) (int, error) {
	resp, err := k.Get("http://echo" + path)
	if err != nil {
		return 0, err
	}
	_, err = io.Copy(io.Discard, resp.Body)
	_ = resp.Body.Close()
	return resp.StatusCode, err
}

// TestConfigChangesUnderLoad pushes a hundred policy and endpoint changes while
// requests flow on keep-alive connections. It verifies that a request allowed
// by both the old and the new configuration never fails. Once one connection
// has seen a new decision, every other connection must get that decision on its
// next request, without a new tunnel.
func TestConfigChangesUnderLoad(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: allowPathPolicy("/a")})
	var clients []*keepAliveClient
	for i := range 8 {
		pod, addr := "sleep", "10.96.0.10:80"
		if i%2 == 1 {
			pod = "curl"
		}
		if i%4 >= 2 {
			addr = "10.96.0.10:81"
		}
		clients = append(clients, m.newKeepAliveClient(pod, addr, i%4 >= 2))
	}
	var wg sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	var requests atomic.Int64
	load := make([]*keepAliveClient, 4)
	for i := range load {
		load[i] = m.newKeepAliveClient("sleep", "10.96.0.10:80", false)
		wg.Go(func() {
			for ctx.Err() == nil {
				if status, err := load[i].get("/always"); status != 200 {
					t.Errorf("GET /always = %d, %v, want 200 under every configuration", status, err)
				}
				requests.Add(1)
				time.Sleep(time.Millisecond) // leave CPU time for other tests
			}
		})
	}
	paths := []string{"/a", "/b"}
	for change := range 100 {
		if change%5 == 4 { // the other pod always stays ready
			m.Istiod.Apply(echoPodManifest(change%10 == 9))
			continue
		}
		now, before := paths[(change+1)%2], paths[change%2]
		m.Istiod.Apply(allowPathPolicy(now))
		start := time.Now()
		for {
			status, err := clients[0].get(now)
			testutil.NoError(t, err)
			if status == 200 {
				break
			}
			if status != 403 || time.Since(start) > testutil.WaitLimit {
				t.Fatalf("change %d: GET %s = %d, want 403 until the change applies within the time limit",
					change, now, status)
			}
			time.Sleep(time.Millisecond)
		}
		for i, c := range clients {
			if status, err := c.get(now); status != 200 {
				t.Errorf("change %d: client %d: GET %s = %d, %v, want 200", change, i, now, status, err)
			}
			if status, err := c.get(before); status != 403 {
				t.Errorf("change %d: client %d: GET %s = %d, %v, want 403", change, i, before, status, err)
			}
		}
	}
	stop()
	wg.Wait()
	for i, c := range append(clients, load...) {
		if n := c.tunnelCount.Load(); n != 1 {
			t.Errorf("client %d opened %d tunnels, want one that stays open", i, n)
		}
	}
	if n := requests.Load(); n < 500 {
		t.Errorf("sent %d requests during the changes, want at least 500", n)
	}
	for _, p := range unsupportedConfigProblems(m.Waypoint.ConfigReport()) {
		t.Errorf("unexpected unsupported configuration: %v", p)
	}
}

// TestWaypointSurvivesIstiodRestart verifies that the waypoint stays ready and
// keeps its configuration while istiod is down, and that it receives the missed
// changes when istiod returns.
func TestWaypointSurvivesIstiodRestart(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: allowPathPolicy("/a")})
	c := m.newKeepAliveClient("sleep", "10.96.0.10:80", false)
	expect := func(path string, want int) {
		t.Helper()
		if status, err := c.get(path); status != want {
			t.Errorf("GET %s = %d, %v, want %d", path, status, err, want)
		}
	}
	expect("/a", 200)
	expect("/b", 403)
	for round := range 2 {
		m.Istiod.Stop()
		m.Istiod.Apply(allowPathPolicy([]string{"/b", "/a"}[round]))
		for range 50 {
			expect([]string{"/a", "/b"}[round], 200)
			expect([]string{"/b", "/a"}[round], 403)
			time.Sleep(5 * time.Millisecond)
		}
		testutil.NoError(t, m.Waypoint.Ready())
		m.Istiod.Serve()
		now := []string{"/b", "/a"}[round]
		testutil.Eventually(t, "the changes made during the outage", func() error {
			if status, err := c.get(now); status != 200 {
				return fmt.Errorf("GET %s = %d, %w, want 200", now, status, err)
			}
			return nil
		})
		expect([]string{"/a", "/b"}[round], 403)
	}
	if n := c.tunnelCount.Load(); n != 1 {
		t.Errorf("the client opened %d tunnels, want 1", n)
	}
}
