//go:build envoy

package bench

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestScenariosWithEnvoy verifies that every kind of load runs against a real
// Envoy and fills in the expected sample fields. It does not check the values.
func TestScenariosWithEnvoy(t *testing.T) {
	lab, err := NewLab()
	if err != nil {
		t.Fatal(err)
	}
	lab.WarmupDuration = 50 * time.Millisecond
	scenarios := slices.Concat(http2Scenarios(), fairnessScenarios()[:1], tcpScenarios()[:1],
		telemetryScenarios()[:2], wrkScenarios(),
		filterScenarios(), []Scenario{
			{Name: "closed", runLoad: closedLoopLoad(2, 5)},
			{Name: "open", OfferedRate: 200, runLoad: openLoopLoad(2, 5)},
			{Name: "churn", runLoad: tunnelChurnLoad(1, 5)},
			{Name: "bodies", runLoad: downloadLoop(1, 2, 1<<20)},
			{Name: "downloads", runLoad: concurrentDownloads(2, 5_000_000, 0)},
			{Name: "fresh", runLoad: newConnectionChurnWorkload(2)},
			{
				Name:    "uploads",
				Policy:  testmesh.AllowPolicyOptions{AllowedMethod: "POST"},
				warmUp:  warmUpWithUploads,
				runLoad: uploadLoop(1, 2, 1<<20),
			},
		})
	for _, scenario := range scenarios {
		t.Run(scenario.Name, func(t *testing.T) {
			s := runShortMeasurement(t, lab, proxyproc.Envoy(""), scenario)
			big := scenario.Name == "bodies" || scenario.Name == "downloads" || scenario.Name == "uploads"
			if big != (s.GigabitsPerSecond > 0) {
				t.Errorf("got %v Gbit/s; want a value only for large bodies", s.GigabitsPerSecond)
			}
		})
	}
}

func TestDistantDownloadWithEnvoy(t *testing.T) {
	lab := testutil.Must(NewLab())
	s, err := lab.Measure(t.Context(), proxyproc.Envoy(""), distantEndpointScenarios()[0])
	testutil.NoError(t, err)
	if least := highLatencyBodyBytes / linkBytesPerSecond; s.HighLatencyTransferSeconds < least {
		t.Errorf("the download took %v s, want at least the %v s that the link needs", s.HighLatencyTransferSeconds, least)
	}
}

// TestMeshUnderDisturbance verifies that both proxies respond correctly to the
// mesh workload while its endpoints and policies change.
func TestMeshUnderDisturbance(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	lab, err := NewLab()
	testutil.NoError(t, err)
	lab.WarmupDuration = 50 * time.Millisecond
	scenarios, err := SelectScenarios(ScenarioDisturbed, "")
	testutil.NoError(t, err)
	for _, kind := range []proxyproc.ProxyKind{proxyproc.Waypoint(binary), proxyproc.Envoy("")} {
		t.Run(kind.Name, func(t *testing.T) {
			s := runShortMeasurement(t, lab, kind, scenarios[0])
			if s.UpstreamConnections < meshServices || s.Memory.PeakAnonymousBytes == 0 {
				t.Errorf("got the sample %+v, want a connection to each service and a memory peak", s)
			}
		})
	}
}

// TestScenariosWithHAProxy verifies that HTTP and TCP loads pass through a real
// HAProxy, and that scenarios that need a waypoint are skipped.
func TestScenariosWithHAProxy(t *testing.T) {
	binary, _, err := proxyproc.FindHAProxy(t.Context())
	if err != nil {
		if os.Getenv("CI") == "true" {
			t.Fatal(err)
		}
		t.Skip(err)
	}
	lab, err := NewLab()
	if err != nil {
		t.Fatal(err)
	}
	lab.WarmupDuration = 50 * time.Millisecond
	scenarios, err := SelectScenarios("1x1,open-100,l4,bodies-1MiB", "")
	if err != nil {
		t.Fatal(err)
	}
	relay := proxyproc.HAProxyRelay(binary)
	for _, scenario := range scenarios {
		t.Run(scenario.Name, func(t *testing.T) { runShortMeasurement(t, lab, relay, scenario) })
	}
	var skip *SkipError
	if _, err := lab.Measure(t.Context(), relay, jwtScenarios()[0]); !errors.As(err, &skip) {
		t.Errorf("JWT scenario: got error %v, want a SkipError", err)
	}
}

// runShortMeasurement measures the scenario for a fraction of a second, or
// longer on a busy machine, and verifies that the sample has the common fields.
func runShortMeasurement(t *testing.T, lab *Lab, kind proxyproc.ProxyKind, scenario Scenario) *Sample {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var s *Sample
	err := errNoResponses
	for d := 300 * time.Millisecond; errors.Is(err, errNoResponses) && d < 10*time.Second; d *= 4 {
		lab.MeasureDuration = d
		s, err = lab.Measure(ctx, kind, scenario)
	}
	if err != nil {
		t.Fatal(err)
	}
	if s.Requests == 0 {
		t.Error("Requests = 0, want at least 1")
	}
	if s.RequestsPerSec == 0 {
		t.Error("RequestsPerSec = 0, want a nonzero rate")
	}
	if s.P50Micros == 0 || s.P99Micros < s.P50Micros {
		t.Errorf("latency: p50 = %vµs, p99 = %vµs, want 0 < p50 <= p99", s.P50Micros, s.P99Micros)
	}
	if s.CPUMicrosPerReq == 0 {
		t.Error("CPUMicrosPerReq = 0, want a nonzero time")
	}
	if s.Memory.ResidentBytes == 0 {
		t.Error("Memory.ResidentBytes = 0, want a nonzero size")
	}
	if s.UpstreamTunnels == 0 {
		t.Error("UpstreamTunnels = 0, want at least 1")
	}
	return s
}

// TestIdleProxiesRunSideBySide verifies that both proxies answer the scrapes and
// probes of the idle scenario while they share the machine.
func TestIdleProxiesRunSideBySide(t *testing.T) {
	binary, err := proxyproc.WaypointBinary(t.Context(), t.TempDir())
	testutil.NoError(t, err)
	lab := testutil.Must(NewLab())
	for i, kind := range []proxyproc.ProxyKind{proxyproc.Waypoint(binary), proxyproc.Envoy("")} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			s, err := testutil.Must(lab.Sibling(i+1)).Measure(t.Context(), kind, idleScenarios()[0])
			testutil.NoError(t, err)
			if s.Memory.AnonymousBytes == 0 {
				t.Errorf("got the sample %+v, want anonymous memory", s)
			}
		})
	}
}

func TestProxiesHaveTheKeysOfTheirScenario(t *testing.T) {
	lab, err := NewLab()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"mesh":         "ECDSA RSA",
		"tls-new":      "ECDSA RSA",
		"tls-new-p256": "ECDSA ECDSA",
		"tls-new-rsa":  "RSA RSA",
	} {
		scenarios, err := SelectScenarios(name, "")
		if err != nil {
			t.Fatal(err)
		}
		var keys []string
		for _, kind := range []proxyproc.ProxyKind{proxyproc.Waypoint(""), proxyproc.Envoy("")} {
			leaf, err := x509.ParseCertificate(lab.proxyIdentity(kind, scenarios[0]).Certificate.Certificate[0])
			if err != nil {
				t.Fatal(err)
			}
			if leaf.SignatureAlgorithm != x509.SHA256WithRSA {
				t.Errorf("%s: the root signs with %v, want RSA like istiod", name, leaf.SignatureAlgorithm)
			}
			keys = append(keys, leaf.PublicKeyAlgorithm.String())
		}
		if got := strings.Join(keys, " "); got != want {
			t.Errorf("%s: gowaypoint and Envoy have the keys %s, want %s", name, got, want)
		}
	}
}
