//go:build envoy

package bench

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// TestRowsWithEnvoy verifies that every kind of load runs against a real Envoy
// and fills in the expected sample fields. It does not check the values.
func TestRowsWithEnvoy(t *testing.T) {
	lab, err := NewLab()
	if err != nil {
		t.Fatal(err)
	}
	lab.WarmupDuration = 50 * time.Millisecond
	rows := slices.Concat(http2Scenarios(), fairnessScenarios()[:1], tcpScenarios(),
		telemetryScenarios()[:2], wrkScenarios(),
		filterScenarios(), []Scenario{
			{Name: "closed", runLoad: closedLoopLoad(2, 5)}, {Name: "open", runLoad: openLoopLoad(2, 5, 200)},
			{Name: "churn", runLoad: tunnelChurnLoad(1, 5)},
			{Name: "bodies", runLoad: downloadLoop(1, 2, 1<<20)},
			{Name: "downloads", runLoad: concurrentDownloads(2, 5_000_000, 0)},
			{Name: "fresh", runLoad: connectionChurnLoad(2)},
			{
				Name: "uploads", Policy: testmesh.Policy{AllowedMethod: "POST"}, warmUp: warmUpWithUploads,
				runLoad: uploadLoop(1, 2, 1<<20),
			},
		})
	for _, row := range rows {
		t.Run(row.Name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			var s *Sample
			err := errNoResponses
			for lab.MeasureDuration = 300 * time.Millisecond; errors.Is(err, errNoResponses) &&
				// A busy machine needs longer.
				lab.MeasureDuration < 10*time.Second; lab.MeasureDuration *= 4 {
				s, err = lab.Measure(ctx, proxyproc.Envoy(""), row)
			}
			if err != nil {
				t.Fatal(err)
			}
			if s.Requests == 0 || s.RequestsPerSec == 0 || s.P50Micros == 0 || s.P99Micros < s.P50Micros ||
				s.Memory.ResidentBytes == 0 || s.UpstreamTunnels == 0 {
				t.Errorf("figures are missing: %+v", s)
			}
			if big := row.Name == "bodies" || row.Name == "downloads" ||
				row.Name == "uploads"; big != (s.GigabitsPerSecond > 0) {
				t.Errorf("%v Gb/s", s.GigabitsPerSecond)
			}
		})
	}
}
