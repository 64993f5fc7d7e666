package diagnostics

import (
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/fake"
	"github.com/gowaypoint/gowaypoint/e2e/internal/machineload"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/xdsclient"
)

// TestWaypointProblemsAreReported verifies that the waypoint reports ongoing
// problems that are not tied to a single request. An example is a client that
// no longer trusts the waypoint's certificate after the mesh's CA has changed.
func TestWaypointProblemsAreReported(t *testing.T) {
	log := &logRecorder{}
	m := fake.Start(t, fake.Options{LogHandler: slog.NewTextHandler(log, nil)})
	w := &meshWithDiagnostics{m, log, startAdmin(t, m.Waypoint)}
	expectReport := func(w *meshWithDiagnostics, r failureCase) {
		t.Helper()
		testutil.Eventually(t, r.title, func() error { return w.checkFailureReports(&r) })
	}

	// Simulate a change of the mesh's CA, after which this client has only the
	// new root.
	other, err := testmesh.NewCA()
	testutil.NoError(t, err)
	client, err := other.Issue("default", "sleep")
	testutil.NoError(t, err)
	cfg := client.TLSConfig("")
	dial := func() {
		if c, err := tls.Dial("tcp", m.Waypoint.ListenAddrs()[0].String(), cfg); err == nil {
			_, _ = io.ReadAll(c) // the proxy rejects it after the handshake
			_ = c.Close()
		}
	}
	dial()
	expectReport(w, failureCase{
		title:             "clients do not trust the waypoint",
		wantConfigProblem: "clients_refused",
		wantReason:        "clients reject the waypoint's certificate",
		wantHint:          "the same root certificate",
	})
	cfg.VerifyConnection = nil // the client now trusts any server
	dial()
	expectReport(w, failureCase{
		title:             "the waypoint does not trust its clients",
		wantConfigProblem: "clients_refused",
		wantReason:        "the waypoint rejects the certificates of clients",
		wantHint:          "the same root certificate",
	})

	late := &logRecorder{}
	s, err := waypoint.New(waypoint.Config{
		Node:    m.Waypoint.Node(),
		XDS:     xdsclient.Config{Target: m.Istiod.Addr, Plaintext: true},
		Secrets: identity.NewStore(identity.StoreOptions{}),
		Listen:  func(netip.AddrPort) (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:0") },
		Logger:  slog.New(slog.NewTextHandler(late, nil)),
	})
	testutil.NoError(t, err)
	go func() { _ = s.Run(t.Context()) }() // runs until the test ends
	expectReport(&meshWithDiagnostics{m, late, startAdmin(t, s)}, failureCase{
		title:             "no certificate yet",
		wantConfigProblem: "certificate",
		wantReason:        "no workload certificate has been issued",
		wantHint:          "Check the logs of istiod",
	})

	m.Istiod.Stop()
	expectReport(w, failureCase{
		title:             "istiod is down",
		wantConfigProblem: "istiod_away",
		wantReason:        "istiod is unreachable",
		wantHint:          "Check that istiod is running",
	})
}

// TestNewCauseIsLoggedImmediately verifies that a failure with a new cause is
// logged immediately, even while forty services keep failing with another
// cause.
func TestNewCauseIsLoggedImmediately(t *testing.T) {
	var manifests strings.Builder
	for i := range 40 {
		fmt.Fprintf(&manifests,
			"apiVersion: v1\nkind: Service\nmetadata: {name: s%d}\nspec: {clusterIP: 10.96.2.%d, selector: {app: "+
				"nobody}, ports: [{name: http, port: 80}]}\n---\n", i, i+1)
	}
	log := &logRecorder{}
	m := fake.Start(t, fake.Options{Manifests: manifests.String(), LogHandler: slog.NewTextHandler(log, nil)})
	for begin := time.Now(); time.Since(begin) < 12*time.Second; {
		for i := range 40 {
			m.RunFixtureLine(t, fmt.Sprintf("GET s%d:80/ => 503", i))
		}
	}
	machine := machineload.Start(t)
	m.RunFixtureLine(t, "GET echo:80/ do-status:500 => 500")
	sentAt := time.Now()
	testutil.Eventually(t, "the new cause", func() error {
		if !log.hasLineWith("cause=endpoint_error") {
			return fmt.Errorf("want a line with cause=endpoint_error in the log, got:\n%s", log)
		}
		return nil
	})
	if took := time.Since(sentAt); took > 2*time.Second+machine.MaxDelaySince(sentAt) {
		t.Errorf("the new cause was logged after %v, want within 2s", took)
	}
}
