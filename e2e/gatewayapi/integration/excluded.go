package integration

import "slices"

// leftOut are those of Istio's tests that are not run, by the reason. All others are, new ones too.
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
	{"Run separately as the [Gateway API suite](gateway-api-conformance.md)", []string{"TestGatewayConformance"}},
}

// Skipped is why a test is left out that Istio skips by itself.
const SkippedByIstioReason = "Skipped by Istio, because of a known issue or a missing cloud provider"

// LeftOut returns why a test is not run; "": it is.
func ExclusionReason(test string) string {
	for _, l := range excludedTests {
		if slices.Contains(l.Tests, test) {
			return l.Why
		}
	}
	return ""
}
