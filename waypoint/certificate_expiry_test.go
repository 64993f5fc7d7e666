package waypoint_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
)

// TestExpiringCertificateFailsReadiness verifies that the proxy reports a
// certificate that is not renewed, and becomes unready before clients start to
// reject the certificate. A new certificate makes the proxy ready again.
func TestExpiringCertificateFailsReadiness(t *testing.T) {
	t.Parallel() // mostly waits
	m := newSampleMesh(t, removeRBACFilters)
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.startWaypoint(waypoint.DrainOptions{GracePeriod: 100 * time.Millisecond})
	replace := func(life time.Duration) time.Time {
		t.Helper()
		cert, key := m.issueCert("spiffe://cluster.local/ns/default/sa/waypoint", life)
		testutil.NoError(t, m.server.CertificateStore().SetWorkloadCert(cert, key))
		return time.Now().Add(life)
	}
	end := replace(10 * time.Second) // also backdated by a minute
	testutil.NoError(t, m.server.Ready())
	var ready time.Time // last time the server was seen ready
	testutil.Eventually(t, "not ready", func() error {
		if now := time.Now(); m.server.Ready() == nil {
			ready = now
			return errConditionNotMet
		}
		return nil
	})
	// Readiness ends a tenth of the lifetime before the certificate expires.
	if ready.After(end.Add(-time.Second / 2)) {
		t.Errorf("the pod was ready until %s before the certificate expired, want at least 500ms", end.Sub(ready))
	}
	m.server.Problems().LogChanges()
	for _, want := range []string{"level=ERROR", "the workload certificate has not been renewed", "expires at "} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log does not contain %s:\n%s", want, log)
		}
	}
	if m.findMetricLine("waypoint_certificate_end_timestamp_seconds") == "" {
		t.Error("waypoint_certificate_end_timestamp_seconds is missing from the metrics")
	}
	replace(time.Hour)
	testutil.Eventually(t, "ready again", func() error { return errors.Join(m.server.Ready()) })
}
