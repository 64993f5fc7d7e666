package protocol

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"

	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"
)

// An h2specException is an h2spec case that is allowed not to pass.
type h2specException struct {
	caseID          string // h2spec's case ID, such as "http2/5.1.1/2"
	expectedOutcome string // "skipped", or part of h2spec's error
	reason          string // the text of RFC 9113 that allows it
}

// hboneH2specExceptions and tunnelH2specExceptions list all h2spec exceptions
// for the HBONE port and for HTTP/2 inside a tunnel.
var (
	hboneH2specExceptions  = []h2specException{}
	tunnelH2specExceptions = []h2specException{{
		caseID:          "http2/3.5/2",
		expectedOutcome: "the frame header looked like an HTTP/1.1 header",
		reason: `3.4: "A GOAWAY frame (Section 6.8) MAY be omitted in this case, since an invalid preface indicates that the peer is ` +
			`not using HTTP/2." A port of the mesh that takes HTTP takes HTTP/1.1 as well, without TLS and so without ALPN (3.3, prior ` +
			`knowledge): what does not begin with the preface is HTTP/1.1, is answered with an HTTP/1.1 400 since it is no request ` +
			`either, and the connection is closed. h2spec takes the answer for a frame.`,
	}}
)

// TestH2specOnTheHBONEPort runs the h2spec HTTP/2 conformance suite, including
// its strict tests, against the waypoint's HBONE port.
//
// That port normally routes only CONNECT requests, which h2spec does not send.
// Every h2spec request would therefore get an immediate 404 without a body.
// Nine h2spec tests need a response body or a request that stays open, so this
// test adds a route to the backend service.
func TestH2specOnTheHBONEPort(t *testing.T) {
	e := startEnvWithConfigEdit(t, waypointUnderTest(t), serveHello, func(r *testmesh.XDSResources) {
		removeRBACFilters(r)
		added := 0
		r.ForEachJSONObject(func(o map[string]any) {
			if o["stat_prefix"] != "connect_terminate" {
				return
			}
			hosts := o["route_config"].(map[string]any)["virtual_hosts"].([]any)
			host := hosts[0].(map[string]any)
			host["routes"] = append(host["routes"].([]any), map[string]any{
				"match": map[string]any{"prefix": "/"},
				"route": map[string]any{"cluster": "inbound-vip|8080|http|helloworld.default.svc.cluster.local"}})
			added++
		})
		if added != 1 {
			t.Errorf("the route was added in %d places, want 1", added)
		}
	})
	dir := t.TempDir()
	c := &config.Config{
		Host:        e.config.ListenIP.String(),
		Port:        15008,
		TLS:         true,
		Insecure:    true,
		CertFile:    filepath.Join(dir, "cert.pem"),
		CertKeyFile: filepath.Join(dir, "key.pem"),
	}
	testutil.NoError(t, os.WriteFile(c.CertFile, e.clientIdentity.CertPEM, 0o600))
	testutil.NoError(t, os.WriteFile(c.CertKeyFile, e.clientIdentity.KeyPEM, 0o600))
	runHTTP2ConformanceCases(t, c, hboneH2specExceptions)
}

// TestH2specInsideATunnel runs every h2spec case on HTTP/2 inside a tunnel,
// with an HTTP/1.1 server as the upstream.
func TestH2specInsideATunnel(t *testing.T) {
	e := startProxyAndPod(t, waypointUnderTest(t), serveHello)
	addr := e.startTunnelForwarder()
	runHTTP2ConformanceCases(t, &config.Config{Host: addr.Addr().String(), Port: int(addr.Port())},
		tunnelH2specExceptions)
}

// runHTTP2ConformanceCases runs each h2spec case on a separate connection. It
// does not use h2spec's runner, which prints to standard output and exits the
// process if it cannot connect.
func runHTTP2ConformanceCases(t *testing.T, c *config.Config, exceptions []h2specException) {
	c.Path = "/"
	c.Timeout = 3 * time.Second
	c.MaxHeaderLen = 4000
	c.Strict = true
	count, seen := 0, map[string]bool{}
	t.Run("cases", func(t *testing.T) {
		for _, g := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
			forEachH2specCase(g, func(id string, tc *spec.TestCase) {
				count++
				seen[id] = true
				t.Run(id, func(t *testing.T) {
					t.Parallel()
					checkH2specResult(t, id, tc, runH2specCase(c, tc), exceptions)
				})
			})
		}
	})
	if count < 140 {
		t.Errorf("ran %d h2spec cases, want at least 140", count)
	}
	for _, e := range exceptions {
		if !seen[e.caseID] {
			t.Errorf("h2spec has no case %s: the table of exceptions is out of date", e.caseID)
		}
	}
}

// forEachH2specCase calls f with the ID of each case in g and its subgroups, in
// h2spec's order.
func forEachH2specCase(g *spec.TestGroup, f func(id string, tc *spec.TestCase)) {
	for i, tc := range slices.Concat(g.Tests, g.StrictTests) {
		f(fmt.Sprintf("%s/%d", g.ID(), i+1), tc)
	}
	for _, sub := range g.Groups {
		forEachH2specCase(sub, f)
	}
}

func runH2specCase(c *config.Config, tc *spec.TestCase) error {
	own := *c // h2spec modifies the config
	conn, err := spec.Dial(&own)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer func() { _ = conn.Close() }() // most cases close the connection
	return tc.Run(&own, conn)
}

func checkH2specResult(t *testing.T, id string, tc *spec.TestCase, err error, exceptions []h2specException) {
	t.Helper()
	outcome := "passed"
	switch {
	case errors.Is(err, spec.ErrSkipped):
		outcome = "skipped"
	case err != nil:
		outcome = err.Error()
	}
	i := slices.IndexFunc(exceptions, func(e h2specException) bool { return e.caseID == id })
	switch {
	case i >= 0 && !strings.Contains(outcome, exceptions[i].expectedOutcome):
		t.Errorf("h2spec case %q (%s) = %s, want the listed exception %q",
			tc.Desc, tc.Requirement, outcome, exceptions[i].expectedOutcome)
	case i < 0 && err != nil:
		t.Errorf("h2spec case %q (%s) failed: %s", tc.Desc, tc.Requirement, outcome)
	}
}

// serveHello is a pod application that responds to every request with a short
// body.
func serveHello(c net.Conn) {
	l := &singleConnListener{conns: make(chan net.Conn, 1)}
	l.conns <- c
	_ = (&http.Server{ReadHeaderTimeout: defaultTimeout,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, "hello\n")
		})}).Serve(l) // runs until the process exits
}

// A singleConnListener is a [net.Listener] that yields one connection. Later
// calls to Accept block forever, so that the server keeps serving that
// connection.
type singleConnListener struct{ conns chan net.Conn }

func (l *singleConnListener) Accept() (net.Conn, error) { return <-l.conns, nil }
func (l *singleConnListener) Close() error              { return nil }
func (l *singleConnListener) Addr() net.Addr            { return &net.TCPAddr{} }
