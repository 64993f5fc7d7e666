package integration

import "slices"

// leftOut are those of Istio's tests that are not run, by the reason. All others are, new ones too.
var leftOut = []struct {
	Why   string
	Tests []string
}{
	{"it needs sidecars, which the lab does not inject", []string{
		"TestDirect", "TestServiceRestart", "TestZtunnelRestart", "TestWaypointWithInvalidBackend", "TestWaypointWithSidecarBackend", "TestSidecarXFCCClientIdentity",
		"TestEastWestServerFirst", "TestEastWestClientFirst", "TestNorthSouth", "TestServiceEntryVisibility", "TestTraffic",
	}},
	{"it needs several clusters", []string{"TestMulticlusterFailover", "TestIngressToRemoteSidecar", "TestEastWestGatewayTLSRoute", "TestEastWestGatewaySidecarAutoPassthrough"}},
	{"it is about ztunnel's own pod, metrics or admin port", []string{"TestZtunnelConfig", "TestZtunnelSecureMetrics", "TestL4Telemetry", "TestServiceDynamicEnroll"}},
	{"its plugins come from a registry that the lab does not reach", []string{"TestWasmPluginConfigurations", "TestTrafficExtension_WasmConfigurations"}},
	{"it is about ztunnel alone, and takes minutes", []string{"TestPeerAuthentication"}},
	{"it puts an ingress gateway in the place of the waypoint", []string{"TestSimpleHTTPSandwich"}},
	{"it is the official suite of the Gateway API: [gateway-api.md](gateway-api-conformance.md)", []string{"TestGatewayConformance"}},
}

// Skipped is why a test is left out that Istio skips by itself.
const Skipped = "Istio skips it by itself, for an issue of its own or for want of a cloud"

// LeftOut returns why a test is not run; "": it is.
func LeftOut(test string) string {
	for _, l := range leftOut {
		if slices.Contains(l.Tests, test) {
			return l.Why
		}
	}
	return ""
}
