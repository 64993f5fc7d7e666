package ztunnel

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	democa "github.com/gowaypoint/gowaypoint/internal/tools/demo/ca"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/node"
)

// A pod is an application and its ztunnel.
type pod struct {
	// app returns the application's end of a connection through the tunnel, and
	// hbone the waypoint's end of the HBONE connection. A client's app dials and
	// its hbone accepts. A server's do the opposite.
	app, hbone func() (net.Conn, error)
	// openPort and closedPort are CONNECT authorities of a server.
	openPort, closedPort string
	exit, drain          func()
}

type implementation struct {
	name, side string
	start      func(*testing.T) *pod
}

func implementations() []implementation {
	all := []implementation{
		{"hbonepeer", "client", hbonepeerClient},
		{"hbonepeer", "server", hbonepeerServer},
		{"ztun", "client", ztunClient},
		{"ztun", "server", ztunServer},
		{"ztun", "nested", ztunNestedClient},
		{"demo", "client", demoClient},
		{"demo", "server", demoServer},
	}
	if os.Getenv(BinaryEnvVar) != "" {
		all = append(all, implementation{"real", "client", realClient}, implementation{"real", "server", realServer},
			implementation{"real", "nested", realNestedClient})
	}
	return all
}

const (
	serviceAddr      = "10.96.0.1:80"
	openPort         = "10.244.0.10:8080"
	closedPort       = "10.244.0.10:8081"
	waypointIdentity = "spiffe://cluster.local/ns/default/sa/waypoint"
)

// keepServing is the drain of a client's stand-in. A client's ztunnel tells the
// waypoint nothing until it exits.
func keepServing() {}

func listen(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// newMesh returns a CA, the identity of a pod, and the waypoint's TLS settings.
func newMesh(t *testing.T) (*testmesh.CA, *testmesh.Identity, *tls.Config) {
	ca, err := testmesh.NewCA()
	testutil.NoError(t, err)
	app, err := ca.Issue("default", "client")
	testutil.NoError(t, err)
	waypoint, err := ca.Issue("default", "waypoint")
	testutil.NoError(t, err)
	return ca, app, waypoint.TLSConfig("")
}

func dialTLS(l net.Listener, config *tls.Config) func() (net.Conn, error) {
	return func() (net.Conn, error) { return tls.Dial("tcp", l.Addr().String(), config) }
}

func startReal(t *testing.T, ca *testmesh.CA, waypoint net.Listener, policies ...string) (*Client, *pod) {
	service := netip.MustParseAddrPort(serviceAddr)
	c, err := NewClient(t.Context(), os.Getenv(BinaryEnvVar), ca, service, waypoint.Addr().String(), policies...)
	testutil.NoError(t, err)
	p := &pod{
		exit:  func() { _ = c.ztunnel.cmd.Process.Kill() },
		drain: func() { _ = c.ztunnel.cmd.Process.Signal(syscall.SIGTERM) },
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Log())
		}
		p.exit()
		c.Close()
	})
	return c, p
}

func realClient(t *testing.T) *pod {
	ca, _, waypointTLS := newMesh(t)
	l := listen(t)
	c, p := startReal(t, ca, l)
	p.app = func() (net.Conn, error) { return c.Dial(t.Context(), serviceAddr) }
	p.hbone = tls.NewListener(l, waypointTLS).Accept
	return p
}

func realServer(t *testing.T) *pod { return realServerWithPolicies(t) }

func realServerWithPolicies(t *testing.T, policies ...string) *pod {
	ca, _, waypointTLS := newMesh(t)
	c, p := startReal(t, ca, listen(t), policies...)
	app, err := c.openAndTrackListener(netip.MustParseAddrPort(openPort))
	testutil.NoError(t, err)
	p.openPort = openPort
	p.closedPort = closedPort
	p.app = app.Accept
	p.hbone = func() (net.Conn, error) {
		raw, err := c.Dial(t.Context(), "10.244.0.10:15008")
		if err != nil {
			return nil, err
		}
		return tls.Client(raw, waypointTLS), nil
	}
	return p
}

func hbonepeerClient(t *testing.T) *pod {
	_, id, waypointTLS := newMesh(t)
	l := listen(t)
	pool := &hbonepeer.Pool{Dial: dialTLS(l, id.TLSConfig(""))}
	t.Cleanup(pool.Close)
	return &pod{
		app: func() (net.Conn, error) {
			s, err := pool.Connect(serviceAddr)
			return hbonepeer.Tunnel{Stream: s}, err
		},
		hbone: tls.NewListener(l, waypointTLS).Accept,
		exit:  pool.Close,
		drain: keepServing,
	}
}

func hbonepeerServer(t *testing.T) *pod {
	_, id, waypointTLS := newMesh(t)
	l := listen(t)
	tunnels := make(chan net.Conn, 1)
	conns := make(chan *hbonepeer.Conn, 1)
	go func() {
		raw, err := l.Accept()
		if err != nil {
			return // the test has ended
		}
		c, _ := hbonepeer.NewServerConn(tls.Server(raw, id.TLSConfig("")), func(s *hbonepeer.Stream, authority string) {
			if authority != openPort {
				_ = s.Respond(http.StatusServiceUnavailable)
				return
			}
			_ = s.Respond(http.StatusOK)
			tunnels <- hbonepeer.Tunnel{Stream: s}
		})
		conns <- c
	}()
	return &pod{
		app:        func() (net.Conn, error) { return <-tunnels, nil },
		hbone:      dialTLS(l, waypointTLS),
		openPort:   openPort,
		closedPort: closedPort,
		exit:       func() { (<-conns).Close() },
		drain:      func() { (<-conns).Drain() },
	}
}

func ztunIdentity(ca *testmesh.CA, id *testmesh.Identity) *ztun.Identity {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(ca.RootPEM)
	return &ztun.Identity{SPIFFE: id.SPIFFE, Certificate: id.Certificate, Roots: roots}
}

func dialTCP(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// throughSocket returns a function that relays a socket to the tunnel that
// connect opens. These are the steps of ztun.Outbound, which needs iptables.
func throughSocket(t *testing.T, connect func() (net.Conn, error)) func() (net.Conn, error) {
	captured := listen(t)
	return func() (net.Conn, error) {
		tunnel, err := connect()
		if err != nil {
			return nil, err
		}
		go func() {
			if c, err := captured.Accept(); err == nil {
				tunnel.(interface{ Relay(net.Conn) }).Relay(c)
			}
		}()
		return dialTCP(t.Context(), captured.Addr().String())
	}
}

func ztunClient(t *testing.T) *pod {
	ca, id, waypointTLS := newMesh(t)
	l := listen(t)
	pool := &ztun.Pool{
		Identity:       ztunIdentity(ca, id),
		ResolveNextHop: func(context.Context) (string, error) { return l.Addr().String(), nil },
		Dial:           dialTCP,
	}
	t.Cleanup(pool.Close)
	return &pod{
		app:   throughSocket(t, func() (net.Conn, error) { return pool.Connect(t.Context(), serviceAddr) }),
		hbone: tls.NewListener(l, waypointTLS).Accept,
		exit:  pool.Close,
		drain: keepServing,
	}
}

func ztunServer(t *testing.T) *pod {
	ca, id, waypointTLS := newMesh(t)
	l := listen(t)
	app := listen(t)
	s := &ztun.Server{IP: "127.0.0.1", Identity: ztunIdentity(ca, id), Dial: dialTCP}
	go func() { _ = s.Serve(l) }() // returns when l is closed
	return &pod{
		app:        app.Accept,
		hbone:      dialTLS(l, waypointTLS),
		openPort:   app.Addr().String(),
		closedPort: testutil.ClosedAddress(t),
		exit:       func() { _ = l.Close() },
		drain:      s.Drain,
	}
}

// newDemoMesh returns the demo's CA, a pod, and the waypoint's TLS settings.
func newDemoMesh(t *testing.T) (*democa.CA, *manifests.Pod, *tls.Config) {
	ca, err := democa.New()
	testutil.NoError(t, err)
	cert, err := ca.Issue(waypointIdentity)
	testutil.NoError(t, err)
	p := manifests.NewClient(manifests.ServiceAccount{Namespace: "default", Name: "client"})
	p.ContainerPorts = []uint16{8080}
	config := &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"}, InsecureSkipVerify: true}
	return ca, p, config
}

func demoClient(t *testing.T) *pod {
	ca, p, waypointTLS := newDemoMesh(t)
	l := listen(t)
	client := node.NewClient(ca, node.NewNetwork())
	t.Cleanup(client.Close)
	waypoint := netip.MustParseAddrPort(l.Addr().String())
	return &pod{
		app:   func() (net.Conn, error) { return client.OpenTunnel(t.Context(), p, waypoint, "", serviceAddr) },
		hbone: tls.NewListener(l, waypointTLS).Accept,
		exit:  client.Close,
		drain: keepServing,
	}
}

func demoServer(t *testing.T) *pod {
	ca, p, waypointTLS := newDemoMesh(t)
	app := listen(t)
	network := node.NewNetwork()
	server := node.NewDestination(ca, network, slog.New(slog.DiscardHandler))
	testutil.NoError(t, server.SyncPods([]*manifests.Pod{p}, map[netip.Addr]string{p.IP: app.Addr().String()}))
	t.Cleanup(server.Close)
	return &pod{
		app: app.Accept,
		hbone: func() (net.Conn, error) {
			raw, err := network.DialContext(t.Context(), "tcp", fmt.Sprint(p.IP, ":15008"))
			if err != nil {
				return nil, err
			}
			return tls.Client(raw, waypointTLS), nil
		},
		openPort:   fmt.Sprint(p.IP, ":8080"),
		closedPort: fmt.Sprint(p.IP, ":8081"),
		exit:       server.Close,
		drain:      server.Drain,
	}
}
