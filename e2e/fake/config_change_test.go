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

// allow is a policy that lets two paths through.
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

// echoPod is pod echo-v2, ready or not.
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

// kept is a client with one connection; it counts the tunnels that it had to open.
type keepAliveClient struct {
	*http.Client
	tunnels atomic.Int64
}

func (m *Mesh) newKeepAliveClient(pod, addr string, h2 bool) *keepAliveClient {
	k := &keepAliveClient{Client: m.Client(pod).HTTPClient(addr, h2)}
	tr := k.Transport.(*http.Transport)
	dial := tr.DialContext
	tr.DialContext = func(ctx context.Context, n, a string) (net.Conn, error) {
		k.tunnels.Add(1)
		return dial(ctx, n, a)
	}
	if !h2 {
		k.Transport = &singleConnTransport{dial: tr.DialContext}
	}
	return k
}

// oneByOne speaks HTTP/1.1 in a tunnel until the waypoint ends that. Go's own transport gives a connection up when one of its goroutines is not scheduled for
// 50 ms at the end of a request.
type singleConnTransport struct {
	dial func(ctx context.Context, network, addr string) (net.Conn, error)
	conn net.Conn // nil: the next request opens one
	r    *bufio.Reader
}

// RoundTrip reads the body of the answer, too.
func (o *singleConnTransport) RoundTrip(q *http.Request) (a *http.Response, err error) {
	if o.conn == nil {
		if o.conn, err = o.dial(q.Context(), "tcp", q.Host); err != nil {
			return nil, err
		}
		o.r = bufio.NewReader(o.conn)
	}
	conn := o.conn
	defer context.AfterFunc(q.Context(), func() { _ = conn.Close() })()
	if err = q.Write(conn); err == nil {
		a, err = http.ReadResponse(o.r, q)
	}
	if err == nil {
		_, err = io.Copy(io.Discard, a.Body)
		a.Body = http.NoBody
	}
	if err != nil || a.Close {
		_ = conn.Close() // it has ended
		o.conn = nil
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

// TestHundredChanges pushes a hundred changes of policies and endpoints while requests flow on connections that are kept. What
// both the old and the new configuration allow never fails. Once the new verdict has been seen on one connection, every other gets
// it with its next request, without a new tunnel.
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
					t.Errorf("a request that every configuration allows got %d, %v", status, err)
				}
				requests.Add(1)
				time.Sleep(time.Millisecond) // some are enough: others need the processors
			}
		})
	}
	paths := []string{"/a", "/b"}
	for change := range 100 {
		if change%5 == 4 { // ready or not: the other pod is there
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
			if status != 403 || time.Since(start) > 10*time.Second {
				t.Fatalf("change %d: %s is still answered with %d", change, now, status)
			}
			time.Sleep(time.Millisecond)
		}
		for i, c := range clients {
			if status, err := c.get(now); status != 200 {
				t.Errorf("change %d: client %d: %s got %d, %v", change, i, now, status, err)
			}
			if status, err := c.get(before); status != 403 {
				t.Errorf("change %d: client %d: %s got %d, %v", change, i, before, status, err)
			}
		}
	}
	stop()
	wg.Wait()
	for i, c := range append(clients, load...) {
		if n := c.tunnels.Load(); n != 1 {
			t.Errorf("client %d opened %d tunnels: the point is one that was kept", i, n)
		}
	}
	if n := requests.Load(); n < 500 {
		t.Errorf("only %d requests: that is no steady load", n)
	}
	for _, p := range censusProblems(m.Server.Report()) {
		t.Error(p)
	}
}

// TestIstiodRestart: while istiod is away the waypoint goes on with what it has and says that it is ready; when istiod is back,
// what has changed meanwhile arrives.
func TestIstiodRestart(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: allowPathPolicy("/a")})
	c := m.newKeepAliveClient("sleep", "10.96.0.10:80", false)
	expect := func(path string, want int) {
		t.Helper()
		if status, err := c.get(path); status != want {
			t.Errorf("%s: %d, %v, want %d", path, status, err, want)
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
		testutil.NoError(t, m.Server.Ready())
		m.Istiod.Serve()
		now := []string{"/b", "/a"}[round]
		Eventually(t, "what changed meanwhile arrives", func() error {
			if status, err := c.get(now); status != 200 {
				return fmt.Errorf("%s: %d, %w", now, status, err)
			}
			return nil
		})
		expect([]string{"/a", "/b"}[round], 403)
	}
	if n := c.tunnels.Load(); n != 1 {
		t.Errorf("%d tunnels", n)
	}
}
