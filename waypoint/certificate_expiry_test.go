package waypoint_test

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// TestExpiringCertificateFailsReadiness verifies that the proxy reports a
// certificate that is not renewed, and becomes unready before clients start to
// reject the certificate. A new certificate makes the proxy ready again.
func TestExpiringCertificateFailsReadiness(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	log := &testutil.Buffer{}
	m.logger = slog.New(slog.NewTextHandler(log, nil))
	m.startWaypoint()
	replace := func(age, remaining time.Duration) {
		t.Helper()
		template := testpki.WorkloadTemplate("spiffe://cluster.local/ns/default/sa/waypoint")
		template.NotBefore = time.Now().Add(-age)
		template.NotAfter = time.Now().Add(remaining)
		cert := m.ca.Issue(template)
		testutil.NoError(t, m.server.CertificateStore().SetWorkloadCert(cert.PEM(), cert.KeyPEM()))
	}
	// Readiness ends 75 seconds before the certificate expires.
	replace(time.Hour, 3*time.Minute)
	testutil.NoError(t, m.server.Ready())
	replace(time.Hour, time.Minute)
	if m.server.Ready() == nil {
		t.Error("Ready() a minute before the certificate expires = nil, want an error")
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
	replace(time.Minute, time.Hour)
	testutil.Eventually(t, "the waypoint to become ready again", func() error { return errors.Join(m.server.Ready()) })
}
