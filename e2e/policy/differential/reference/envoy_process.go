package reference

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/internal/envoy"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// Envoy is a running Envoy process whose RBAC decisions serve as the reference
// for package authz. RunQueries may be called concurrently, but LoadPolicySets
// must not be called while queries are running.
type Envoy struct {
	process            *envoy.Process
	dir                string
	portsByListener    map[string]uint16
	routeConfigVersion int
	ca                 *certAuthority

	mu          sync.Mutex
	clientCerts map[string]tls.Certificate
}

// Start starts an Envoy without any policy sets.
func Start(ctx context.Context) (_ *Envoy, err error) {
	dir, err := os.MkdirTemp("", "differential-")
	if err != nil {
		return nil, err
	}
	e := &Envoy{dir: dir, portsByListener: map[string]uint16{}, clientCerts: map[string]tls.Certificate{}}
	defer func() {
		if err != nil {
			e.Stop()
		}
	}()
	e.ca = newCertAuthority()
	if err := e.ca.writeServerFiles(dir); err != nil {
		return nil, err
	}
	if err := e.writeRoutes(nil); err != nil {
		return nil, err
	}
	config, err := httpBootstrap(e.routesPath(), dir)
	if err != nil {
		return nil, err
	}
	if e.process, err = envoy.Start(ctx, envoy.Config{Bootstrap: config, ComponentLogLevel: "misc:error"}); err != nil {
		return nil, err
	}
	for i := range pair.EnvoyListeners {
		if pair.EnvoyListeners[i].UnixSocket {
			continue
		}
		if err := e.recordListenerPort(ctx, pair.EnvoyListeners[i].Name); err != nil {
			return nil, err
		}
	}
	return e, nil
}

func (e *Envoy) recordListenerPort(ctx context.Context, listener string) error {
	text, err := e.process.ListenerAddress(ctx, listener)
	if err != nil {
		return err
	}
	addr, err := netip.ParseAddrPort(text)
	e.portsByListener[listener] = addr.Port()
	return err
}

// Stop terminates Envoy and removes its files.
func (e *Envoy) Stop() {
	if e.process != nil {
		_ = e.process.Stop() // an early exit was already reported
	}
	_ = os.RemoveAll(e.dir)
}

// Port returns the port that the listener l is bound to.
func (e *Envoy) Port(l *pair.EnvoyListener) uint16 { return e.portsByListener[l.Name] }

func (e *Envoy) routesPath() string { return filepath.Join(e.dir, "routes.pb") }

// writeRoutes sends new RBAC policies to the running Envoy by atomically
// replacing the route configuration file that Envoy watches. Each policy set in
// sets gets a separate route.
func (e *Envoy) writeRoutes(sets []*pair.ChainPolicies) error {
	e.routeConfigVersion++
	b, err := marshalRoutes(sets, e.routeConfigVersion)
	if err != nil {
		return err
	}
	tmp := filepath.Join(e.dir, "next.pb")
	if err := os.WriteFile(tmp, b, 0o600); err != nil {
		return err
	}
	return os.Rename(tmp, e.routesPath())
}

// A ConfigRejectedError reports that Envoy rejected a configuration. Reason
// holds Envoy's log output.
type ConfigRejectedError struct{ Reason string }

func (e *ConfigRejectedError) Error() string { return "envoy rejected the policy sets:\n" + e.Reason }

// LoadPolicySets replaces Envoy's policy sets with sets and returns when they
// are active. If Envoy rejects them, it returns a [*ConfigRejectedError].
func (e *Envoy) LoadPolicySets(ctx context.Context, sets []*pair.ChainPolicies) error {
	logOffset := len(e.process.Log())
	if err := e.writeRoutes(sets); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for i := range pair.EnvoyListeners {
		if pair.EnvoyListeners[i].TLS {
			continue // uses the same routes
		}
		if err := e.awaitRouteConfigVersion(ctx, &pair.EnvoyListeners[i], logOffset); err != nil {
			return err
		}
	}
	return nil
}

// awaitRouteConfigVersion waits until Envoy has loaded the latest route
// configuration on the listener l. Each configuration contains a route that is
// named after its version, and the function polls until that route responds.
//
// It returns an error if Envoy logs that it rejected the update. Only the log
// after logOffset, its length before the update, is searched.
func (e *Envoy) awaitRouteConfigVersion(ctx context.Context, l *pair.EnvoyListener, logOffset int) error {
	loopback := netip.MustParseAddr("127.0.0.1")
	probe := &pair.Request{IsHTTP: true, Method: "GET", RequestTarget: "/", Host: "probe"}
	c, err := e.Dial(ctx, &pair.ConnSettings{Listener: l, Source: loopback, Destination: loopback})
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		r, err := c.roundTrip(probe.AppendHTTP1(nil,
			fmt.Sprint(configVersionRoutePrefix, e.routeConfigVersion)), false)
		if err != nil {
			return err
		}
		if r.status == 200 {
			return nil
		}
		log := e.process.Log()[logOffset:]
		if strings.Contains(log, "update rejected") || strings.Contains(log, "threw exception") {
			return &ConfigRejectedError{logTail(log)}
		}
		select {
		case <-time.After(5 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf("envoy did not apply generation %d: %w\n%s", e.routeConfigVersion, ctx.Err(),
				logTail(e.process.Log()))
		}
	}
}

// Log returns the end of Envoy's log.
func (e *Envoy) Log() string {
	select {
	case <-e.process.Exited():
		return "Envoy exited " + fmt.Sprint(e.process.Stop()) + logTail(e.process.Log())
	default:
		return logTail(e.process.Log())
	}
}

func logTail(log string) string { return log[max(0, len(log)-4096):] }

// clientCert returns the TLS client certificate for p, which it issues on first
// use.
func (e *Envoy) clientCert(p *authz.Peer) (tls.Certificate, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	name := strings.Join(p.URISANs, " ") + "|" + strings.Join(p.DNSSANs, " ") + "|" + p.Subject
	cert, ok := e.clientCerts[name]
	if !ok {
		var err error
		if cert, err = e.ca.issueClientCert(p); err != nil {
			return cert, err
		}
		e.clientCerts[name] = cert
	}
	return cert, nil
}
