package ztunnel

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
)

// These name the service in another network of localConfigTemplate.
const (
	remoteServiceAddr = "10.96.99.1:80"
	remoteServiceName = "far.default.svc.cluster.local:80"
)

// behindGateway returns a function that plays an east-west gateway on l. It
// accepts one tunnel, and returns the HBONE connection inside.
func behindGateway(t *testing.T, l net.Listener, config *tls.Config) func() (net.Conn, error) {
	return func() (net.Conn, error) {
		outer, err := tls.NewListener(l, config).Accept()
		if err != nil {
			return nil, err
		}
		var tunnel *hbonepeer.Stream
		authorities := make(chan string, 1)
		c, err := hbonepeer.NewServerConn(outer, func(s *hbonepeer.Stream, authority string) {
			tunnel = s
			authorities <- authority
		})
		if err != nil {
			return nil, err
		}
		t.Cleanup(c.Close)
		if got := <-authorities; got != remoteServiceName {
			return nil, fmt.Errorf("the gateway received CONNECT %s, want %s", got, remoteServiceName)
		}
		return tls.Server(hbonepeer.Tunnel{Stream: tunnel}, config), tunnel.Respond(http.StatusOK)
	}
}

func realNestedClient(t *testing.T) *pod {
	ca, _, waypointTLS := newMesh(t)
	l := listen(t)
	c, p := startReal(t, ca, l)
	p.app = func() (net.Conn, error) { return c.Dial(t.Context(), remoteServiceAddr) }
	p.hbone = behindGateway(t, l, waypointTLS)
	return p
}

func ztunNestedClient(t *testing.T) *pod {
	ca, id, waypointTLS := newMesh(t)
	l := listen(t)
	pool := &ztun.Pool{
		Identity:       ztunIdentity(ca, id),
		ResolveNextHop: func(context.Context) (string, error) { return l.Addr().String(), nil },
		Dial:           dialTCP,
	}
	t.Cleanup(pool.Close)
	return &pod{
		app: throughSocket(t, func() (net.Conn, error) {
			outer, err := pool.Connect(t.Context(), remoteServiceName)
			if err != nil {
				return nil, err
			}
			return pool.Identity.ConnectNested(t.Context(), outer, remoteServiceName, []string{waypointIdentity})
		}),
		hbone: behindGateway(t, l, waypointTLS),
		exit:  pool.Close,
		drain: keepServing,
	}
}
