package waypoint_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"

	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// waitForReportedProblem waits until the proxy reports an operational problem
// with the given kind and reason in three places: its list of current problems,
// its metrics and its log.
func (m *fakeMeshEnvironment) waitForReportedProblem(
	t *testing.T, log *testutil.Buffer, kind problems.Category, reason string,
) {
	t.Helper()
	testutil.Eventually(t, string(kind), func() error {
		all := m.server.Problems().ListActiveProblems()
		i := slices.IndexFunc(all, func(p problems.Problem) bool {
			return p.Kind == kind && strings.Contains(p.Reason, reason)
		})
		if i < 0 || all[i].Since.IsZero() || time.Since(all[i].Since) > time.Minute {
			return fmt.Errorf("problems = %+v, want a recent %s", all, kind)
		}
		line := m.findMetricLine(`waypoint_problems{problem="` + string(kind) + `"}`)
		if line == "" || strings.HasSuffix(line, " 0") {
			return fmt.Errorf("metric = %q, want a positive value", line)
		}
		if !strings.Contains(log.String(), "problem="+string(kind)+` why="`) {
			return fmt.Errorf("the log does not report the problem:\n%s", log)
		}
		return nil
	})
}

// TestTLSAndIstiodProblemsAreReported verifies that the log, the metrics and
// the problem list report a CA mismatch in each direction: the waypoint rejects
// its clients, or the clients reject the waypoint. They must also report an
// unreachable istiod, without which the mismatch cannot be fixed.
func TestTLSAndIstiodProblemsAreReported(t *testing.T) {
	t.Parallel()                                                       // mostly waits
	m, stranger := newSampleMesh(t, removeRBACFilters), newTestMesh(t) // each has a different CA
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.startWaypoint()
	if all := m.server.Problems().ListActiveProblems(); len(all) > 0 {
		t.Errorf("ListActiveProblems() = %+v, want none", all)
	}

	dial := func(cfg *tls.Config) {
		if c, err := tls.Dial("tcp", *m.hboneAddr.Load(), cfg); err == nil {
			_, _ = io.ReadAll(c) // the rejection arrives after the handshake
			_ = c.Close()
		}
	}
	theirs := stranger.tlsConfig("spiffe://cluster.local/ns/default/sa/sleep", tls.NoClientCert)
	theirs.InsecureSkipVerify = true
	dial(theirs)
	m.waitForReportedProblem(t, log, problems.CertificateRejected, "rejects the certificates of clients")

	ours := m.tlsConfig("spiffe://cluster.local/ns/default/sa/sleep", tls.NoClientCert)
	ours.InsecureSkipVerify = false
	ours.RootCAs = x509.NewCertPool()
	ours.ServerName = "waypoint"
	dial(ours)
	m.waitForReportedProblem(t, log, problems.CertificateRejected, "clients reject the waypoint's certificate")

	m.ads.Close()
	m.waitForReportedProblem(t, log, problems.IstiodUnreachable, "istiod is unreachable")
}

// TestMissingCertificateIsReported verifies that the proxy logs a problem while
// it has no workload certificate, and logs the resolution when the certificate
// arrives.
func TestMissingCertificateIsReported(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.beforeCertIssuedHook = func() {
		testutil.WaitFor(t, "the problem to be logged", func() bool {
			return strings.Contains(log.String(), "no workload certificate has been issued")
		})
	}
	m.startWaypoint()
	testutil.WaitFor(t, "over", func() bool {
		return strings.Contains(log.String(), "resolved: workload certificate is missing or has not been renewed")
	})
}

func TestOutageEndsWhenNoFilterCallsTheService(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters, editHTTPConnManager(withHTTPFilterPrepended(extAuthzFilter())))
	m.startWaypoint()
	doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "GET", "http://helloworld/hello", "")
	isDown := func() bool {
		return slices.ContainsFunc(m.server.Problems().ListActiveProblems(), func(p problems.Problem) bool {
			return p.Kind == problems.ServiceDown
		})
	}
	m.pushConfigAndWait(t, func() { m.editMainListener(withUnrelatedRouteAdded()) })
	if !isDown() {
		t.Fatal("no outage is reported while a filter calls a missing service")
	}
	m.editMainListener(editHTTPConnManager(func(h *hcmv3.HttpConnectionManager) { h.HttpFilters = h.HttpFilters[1:] }))
	testutil.Eventually(t, "the end of the outage", func() error {
		if isDown() {
			return errors.New("it is still reported")
		}
		return nil
	})
}
