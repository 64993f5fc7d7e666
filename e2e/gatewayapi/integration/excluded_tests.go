package integration

import "slices"

// excludedTests lists the Istio tests that are not run, grouped by reason. All
// other tests run, including newly added ones.
var excludedTests = []struct {
	Why   string
	Tests []string
}{
	{"Requires sidecar injection", []string{
		"TestDirect", "TestServiceRestart", "TestZtunnelRestart", "TestWaypointWithInvalidBackend",
		"TestWaypointWithSidecarBackend", "TestSidecarXFCCClientIdentity",
		"TestEastWestServerFirst", "TestEastWestClientFirst", "TestNorthSouth",
		"TestServiceEntryVisibility", "TestTraffic",
	}},
	{
		"Requires multiple clusters", []string{
			"TestMulticlusterFailover", "TestIngressToRemoteSidecar", "TestEastWestGatewayTLSRoute",
			"TestEastWestGatewaySidecarAutoPassthrough",
		},
	},
	{
		"Tests ztunnel's pod, metrics or admin port",
		[]string{"TestZtunnelConfig", "TestZtunnelSecureMetrics", "TestL4Telemetry", "TestServiceDynamicEnroll"},
	},
	{
		"Downloads plugins from an external registry",
		[]string{"TestWasmPluginConfigurations", "TestTrafficExtension_WasmConfigurations"},
	},
	{"Tests only ztunnel, and is slow", []string{"TestPeerAuthentication"}},
	{"Uses an ingress gateway instead of a waypoint", []string{"TestSimpleHTTPSandwich"}},
	{"Run separately as the [Gateway API suite](gateway-api.md)", []string{"TestGatewayConformance"}},
}

// SkippedByIstioReason is the reason shown for a test that Istio itself skips.
const SkippedByIstioReason = "Skipped by Istio, because of a known issue or a missing cloud provider"

// ExclusionReason returns the reason why test is not run, or "" if it is run.
func ExclusionReason(test string) string {
	for _, l := range excludedTests {
		if slices.Contains(l.Tests, test) {
			return l.Why
		}
	}
	return ""
}
