package bench

import (
	"slices"
	"testing"
)

// TestTargetsAgreeWithRows uses noisy rounds, in which the median of each
// round's result differs from the result of the printed medians.
func TestTargetsAgreeWithRows(t *testing.T) {
	r := &Report{}
	for scenario, rounds := range map[string][]float64{
		"policies-1":         {11.32, 9.71, 19.57},
		"policies-10000":     {17.53, 9.90, 12.78},
		ScenarioTelemetryOff: {9.96},
		ScenarioTelemetryOn:  {12.54},
	} {
		for _, cpu := range rounds {
			r.Samples = append(r.Samples, newSample(scenario, ProxyWaypoint, cpu, 0, 0))
		}
	}
	for _, seconds := range [][2]float64{{0.6, 0.6}, {0.7, 0.4}, {0.8, 0.5}} {
		s := newSample(ScenarioHighLatencyUpload, ProxyWaypoint, 0, 0, 0)
		s.HighLatencyTransferSeconds = seconds[0]
		s.TransferWithoutProxySeconds = seconds[1]
		r.Samples = append(r.Samples, s)
	}

	targets := PerformanceTargets()
	for scenario, want := range map[string]string{
		"policies-10000":          "1.50 µs", // 12.8 - 11.3
		ScenarioTelemetryOn:       "1.250",   // 12.5 / 10.0
		ScenarioHighLatencyUpload: "1.400",   // 0.70 / 0.50
	} {
		i := slices.IndexFunc(targets, func(p PerformanceTarget) bool {
			return slices.Contains(p.ScenarioNames, scenario)
		})
		v, ok := targets[i].computeValue(r, ProxyWaypoint)
		if got := targets[i].FormatValue(v); !ok || got != want {
			t.Errorf("%s = %s, %t; want %s, true", targets[i].Description, got, ok, want)
		}
	}
}

func TestHighestCPURatioUsesDefaultKeys(t *testing.T) {
	r := &Report{}
	for scenario, cpu := range map[string]float64{
		ScenarioMeshRate: 40,
		"tls-new":        50,
		"tls-new-p256":   99,
		"tls-new-rsa":    140,
	} {
		r.Samples = append(r.Samples, newSample(scenario, ProxyWaypoint, cpu, 0, 0))
		r.Samples = append(r.Samples, newSample(scenario, ProxyEnvoy, 100, 0, 0))
	}
	if got, ok := highestCPURatio(r, ProxyWaypoint); !ok || got != 0.5 {
		t.Errorf("highestCPURatio = %v, %t; want 0.5, true", got, ok)
	}
}
