package waypoint_test

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// lasts waits until a problem is in the list, the metric and the log.
func (m *testMesh) waitForProblem(t *testing.T, log *syncBuffer, kind problems.Kind, reason string) {
	t.Helper()
	testutil.Eventually(t, string(kind), func() error {
		all := m.server.Problems().Current()
		i := slices.IndexFunc(all, func(p problems.Problem) bool {
			return p.Kind == kind && strings.Contains(p.Reason, reason)
		})
		if i < 0 || all[i].Since.IsZero() || time.Since(all[i].Since) > time.Minute {
			return fmt.Errorf("%+v", all)
		}
		if line := m.metricLine(`waypoint_problems{problem="` + string(kind) + `"}`); line == "" ||
			strings.HasSuffix(line, " 0") {
			return fmt.Errorf("metric %q", line)
		}
		if !strings.Contains(log.String(), "problem="+string(kind)+` why="`) {
			return fmt.Errorf("log %s", log)
		}
		return nil
	})
}

// After a mix-up of CAs, the waypoint refuses its clients or they refuse the waypoint; and an istiod that has gone takes the way to mend it along. The log, the
// metric and the pages say so, each in its direction.
func TestTLSAndIstiodProblemsAreReported(t *testing.T) {
	t.Parallel()                                                   // it waits
	m, stranger := newSampleMesh(t, withoutPolicy), newTestMesh(t) // each with a CA of its own
	log := &syncBuffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	if all := m.server.Problems().Current(); len(all) > 0 {
		t.Errorf("all is well, and there is %+v", all)
	}

	dial := func(cfg *tls.Config) {
		if c, err := tls.Dial("tcp", *m.hboneAddr.Load(), cfg); err == nil {
			_, _ = io.ReadAll(c) // the refusal comes after the handshake
			_ = c.Close()
		}
	}
	theirs := stranger.tlsConfig("spiffe://cluster.local/ns/default/sa/sleep", tls.NoClientCert)
	theirs.InsecureSkipVerify = true
	dial(theirs)
	m.waitForProblem(t, log, problems.CertificateRejected, "rejects the certificates of clients")

	ours := m.tlsConfig("spiffe://cluster.local/ns/default/sa/sleep", tls.NoClientCert)
	ours.InsecureSkipVerify, ours.RootCAs, ours.ServerName = false, x509.NewCertPool(), "waypoint"
	dial(ours)
	m.waitForProblem(t, log, problems.CertificateRejected, "clients reject the waypoint's certificate")

	m.ads.stop()
	m.waitForProblem(t, log, problems.IstiodUnreachable, "istiod is unreachable")
}

// A pod whose certificate does not come says so, and what the CA said.
func TestMissingCertificateIsReported(t *testing.T) {
	t.Parallel() // it waits
	m := newSampleMesh(t, withoutPolicy)
	log := &syncBuffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	done := make(chan struct{})
	m.beforeCertificate = func() { <-done }
	go func() {
		defer close(done)
		for !strings.Contains(log.String(), "no workload certificate has been issued") {
			time.Sleep(10 * time.Millisecond)
		}
	}()
	m.start(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	testutil.Eventually(t, "over", func() error {
		if !strings.Contains(log.String(), "resolved: workload certificate is missing or has not been renewed") {
			return errNotYet
		}
		return nil
	})
}
