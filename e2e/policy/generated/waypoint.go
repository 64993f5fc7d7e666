package generated

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

var authority = sync.OnceValue(func() *testmesh.CA { return testutil.Must(testmesh.NewCA()) })

func (p *pod) certificate() *testmesh.Identity {
	return testutil.Must(authority().Issue(p.namespace, p.account))
}

// A runningWaypoint is the real proxy, with simulated peers.
type runningWaypoint struct {
	cluster *Cluster
	pod     *pod
	server  *waypoint.Server
	address string // accepts HBONE
	clients map[*pod]*hbonepeer.Pool
}

func (c *Cluster) waypointOf(p *pod) *runningWaypoint {
	if p.waypoint != nil {
		return p.waypoint
	}
	t := c.t
	listener := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	w := &runningWaypoint{cluster: c, pod: p, address: listener.Addr().String(), clients: map[*pod]*hbonepeer.Pool{}}
	id := p.certificate()
	secrets := identity.NewStore(identity.StoreOptions{})
	testutil.NoError(t, secrets.SetWorkloadCert(id.CertPEM, id.KeyPEM))
	testutil.NoError(t, secrets.SetTrustAnchors(authority().RootPEM))
	labels := map[string]any{}
	for name, value := range p.labels {
		labels[name] = value
	}
	server, err := waypoint.New(waypoint.Config{
		Node: &corev3.Node{
			Id:      fmt.Sprintf("waypoint~%s~%s.%s~%[3]s.svc.cluster.local", p.ip, p.name, p.namespace),
			Cluster: p.name + "." + p.namespace,
			Metadata: testutil.Must(structpb.NewStruct(map[string]any{
				"NAMESPACE":       p.namespace,
				"SERVICE_ACCOUNT": p.account,
				"CLUSTER_ID":      "Kubernetes",
				"NAME":            p.name,
				"INSTANCE_IPS":    p.ip.String(),
				"ISTIO_VERSION":   istioVersion,
				"LABELS":          labels,
			})),
		},
		XDS:     xdsclient.Config{Target: c.ads, Plaintext: true},
		Secrets: secrets,
		Listen:  func(netip.AddrPort) (net.Listener, error) { return listener, nil },
		Dialer:  w,
		Drain:   waypoint.DrainOptions{GracePeriod: time.Millisecond},
		Logger:  slog.New(slog.DiscardHandler),
	})
	testutil.NoError(t, err)
	ctx, stop := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- server.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		testutil.NoError(t, <-ended)
	})
	testutil.Eventually(t, "the waypoint to become ready", server.Ready)
	p.waypoint = w
	w.server = server
	return w
}

// An arrival is what a simulated pod reports about a connection or request.
type arrival struct {
	To         netip.AddrPort
	Transport  transport
	Host, Path string
	Header     http.Header
}

// DialContext connects the waypoint to a simulated pod or external endpoint.
// These enforce nothing, and respond with an [arrival].
func (w *runningWaypoint) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	defer func() { _ = l.Close() }()
	var d net.Dialer
	near, err := d.DialContext(ctx, "tcp", l.Addr().String())
	if err != nil {
		return nil, err
	}
	far, err := l.Accept()
	if err != nil {
		return nil, err
	}
	go w.cluster.serve(far, to, "spiffe://"+w.pod.identity())
	return near, nil
}

// serve acts as the pod or external endpoint at the address to. An HBONE client
// must have the identity peer, unless that is empty.
func (c *Cluster) serve(conn net.Conn, to netip.AddrPort, peer string) {
	p := c.podAt(to.Addr())
	if to.Port() != testmesh.HBONEPort || p == nil {
		report(conn, arrival{To: to})
		return
	}
	// A failed handshake shows as an error of the request.
	_, _ = hbonepeer.NewServerConn(tls.Server(conn, p.certificate().TLSConfig(peer)),
		func(s *hbonepeer.Stream, target string) {
			if s.Respond(http.StatusOK) == nil {
				report(hbonepeer.Tunnel{Stream: s}, arrival{To: netip.MustParseAddrPort(target), Transport: hbone})
			}
		})
}

// ping is what a TCP client sends. It is long enough to rule out HTTP.
const ping = "\x00not HTTP at all, but raw TCP\n"

// report responds to each request on conn with a. For TCP, it does so once.
func report(conn net.Conn, a arrival) {
	defer func() { _ = conn.Close() }()
	in := bufio.NewReader(conn)
	if first, err := in.Peek(1); err == nil && first[0] == ping[0] {
		_ = json.NewEncoder(conn).Encode(a) // the client notices a failure
		_, _ = io.Copy(io.Discard, in)
		return
	}
	for {
		r, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		if r.Method == "PRI" {
			reportGRPC(conn, in, a)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		a.Host = r.Host
		a.Path = r.RequestURI
		a.Header = r.Header
		fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\ncontent-length: 0\r\narrival: %s\r\n\r\n", testutil.Must(json.Marshal(a)))
	}
}

// sendToWaypoint sends f from client through the waypoint p, and then applies
// the proxy of the pod that the waypoint chose.
func (c *Cluster) sendToWaypoint(client, p *pod, f flow) Outcome {
	c.sentToWaypoints++
	w := c.waypointOf(p)
	if w.clients[client] == nil {
		config := client.certificate().TLSConfig("spiffe://" + p.identity())
		w.clients[client] = &hbonepeer.Pool{Dial: func() (net.Conn, error) {
			return tls.Dial("tcp", w.address, config)
		}}
		c.t.Cleanup(w.clients[client].Close)
	}
	stream, err := w.clients[client].Connect(f.to.String())
	if err != nil {
		return Outcome{Decision: Unreachable, By: "waypoint: " + err.Error()}
	}
	tunnel := hbonepeer.Tunnel{Stream: stream}
	defer func() { _ = tunnel.Close() }()
	testutil.NoError(c.t, tunnel.SetDeadline(time.Now().Add(time.Minute)))
	text, status := exchange(tunnel, &f)
	var a arrival
	if json.Unmarshal([]byte(text), &a) != nil {
		return c.endedAtWaypoint(&f, status)
	}
	f.waypoint = p
	f.to = a.To
	f.transport = a.Transport
	f.identity = ""
	if a.Transport == hbone {
		f.identity = p.identity()
	}
	if !f.TCP {
		f.Host = a.Host
		f.Path = a.Path
		f.Header = a.Header
	}
	return c.deliver(f)
}

// exchange sends f and returns the arrival, if any, and the HTTP status.
func exchange(tunnel net.Conn, f *flow) (arrival string, status int) {
	in := bufio.NewReader(tunnel)
	if f.TCP {
		fmt.Fprint(tunnel, ping)
		arrival, _ = in.ReadString('\n') // empty if the connection is closed
		return arrival, 0
	}
	if f.GRPC {
		return exchangeGRPC(tunnel, f)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%s %s HTTP/1.1\r\nhost: %s\r\ncontent-length: 0\r\n", f.Method, f.Path, f.Host)
	_ = f.Header.Write(&b) // a Builder does not fail
	fmt.Fprint(tunnel, b.String(), "\r\n")
	response, err := http.ReadResponse(in, nil)
	if err != nil {
		return "", 0
	}
	defer func() { _ = response.Body.Close() }()
	return response.Header.Get("arrival"), response.StatusCode
}

// endedAtWaypoint returns the outcome of a request that reached no application.
// The status is 0 if the waypoint closed the connection.
func (c *Cluster) endedAtWaypoint(f *flow, status int) Outcome {
	out := Outcome{Decision: decisionOf(status), By: "waypoint", Status: status}
	if status == 0 {
		out.Decision = Deny
		if s, _ := c.lookup(f.to.Addr()); s != nil && len(c.endpoints(s.GetNamespace()+"/"+s.GetHostname())) == 0 {
			out.Decision = Unreachable
		}
	}
	return out
}

// decisionOf returns the decision that a proxy's own response stands for.
func decisionOf(status int) Decision {
	switch {
	case status == http.StatusUnauthorized || status == http.StatusForbidden:
		return Deny
	case status >= http.StatusInternalServerError:
		return Unreachable
	}
	return Allow
}
