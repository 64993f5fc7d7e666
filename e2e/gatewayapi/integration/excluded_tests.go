package integration

import "slices"

// excludedTests lists the Istio tests that are not run, grouped by reason. All
// other tests run, including newly added ones.
var excludedTests = []struct {
	Why   string
	Tests []string
}{
	{
		"Involves no waypoint, and fails in the lab for an unknown reason",
		[]string{"TestIngressToRemoteSidecar", "TestServiceEntryVisibility"},
	},
	{
		"Tests ztunnel's pod, metrics or admin port",
		[]string{
			"TestZtunnelConfig", "TestZtunnelSecureMetrics", "TestL4Telemetry", "TestServiceDynamicEnroll",
			"TestZtunnelRestart",
		},
	},
	{
		"Tests the CNI plugin, which the lab does not run",
		[]string{
			"cni.TestTrafficWithEstablishedPodsIfCNIMissing", "cni.TestCNIRestartsWithMissingKubeConfig",
			"cni.TestCNIMisconfigHealsOnRestart", "cni.TestCNINeverEnrollsPodsInExcludedNamespaces",
			"cnirepair.TestTrafficWithCNIRepair", "cniupgrade.TestTrafficWithCNIUpgrade", "untaint.TestTaintsRemoved",
		},
	},
	{"Tests ztunnel's revocation lists", []string{"crl.TestZtunnelCrlInbound", "crl.TestZtunnelCrlOutbound"}},
	{
		"Needs agentgateway's image",
		[]string{"agentgateway.TestAgentgatewayWaypointTraffic", "agentgateway.TestWeightedWaypointCanaryToAgentgateway"},
	},
	{"Tests only ztunnel, and is slow", []string{"TestPeerAuthentication"}},
	{
		"Uses an ingress gateway instead of a waypoint",
		[]string{"TestIngressL7CrossCluster", "TestSimpleHTTPSandwich", "pqc.TestIngress"},
	},
	{"Run separately as the [Gateway API suite](gateway-api.md)", []string{"TestGatewayConformance"}},
}

// These tests run in a mesh of two clusters, which injects sidecars.
// twoClusterTests use both clusters, and sidecarTests use one.
var (
	twoClusterTests = []string{
		"TestMulticlusterFailover", "TestDirect", "TestEastWestGatewayTLSRoute",
		"TestEastWestGatewaySidecarAutoPassthrough",
	}
	sidecarTests = []string{
		"TestWaypointWithSidecarBackend", "TestWaypointWithInvalidBackend", "TestSidecarXFCCClientIdentity",
		"TestServiceRestart", "TestEastWestServerFirst", "TestEastWestClientFirst", "TestNorthSouth",
	}
)

// These tests need settings of their own.
const (
	// TrafficTest is Istio's general traffic suite. Each of its cases is reported.
	TrafficTest     = "TestTraffic"
	postQuantumTest = "pqc.TestWaypoint"
)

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

// testsWithoutWaypointTraffic lists the tests that run, but whose source shows
// no request through a waypoint. They say nothing about the proxy.
var testsWithoutWaypointTraffic = []string{
	// These only deploy waypoints, or check that none is deployed.
	"TestOtherRevisionIgnored", "TestWaypoint", "TestWaypointChanges", "TestWaypointStatus",
	// Gateways, which are always Envoy, handle the traffic of these.
	"TestEastWestGatewaySidecarAutoPassthrough", "TestEastWestGatewayTLSRoute", "TestIngress", "TestIngressTLS",
	"TestNorthSouth", "TestServiceEntryInlinedWorkloadEntry", "TestServiceEntrySelectsWorkloadEntry",
	// ztunnel and sidecars handle the traffic of these.
	"TestAPIServer", "TestAuthorizationL4TrustDomain", "TestBogusUseWaypoint", "TestEastWestClientFirst",
	"TestEastWestServerFirst", "TestOutboundPolicyAllowAny", "TestServiceEntryDNSWithAutoAssign",
	"TestServiceEntrySelectsUncapturedPod", "TestServiceRestart", "TestSidecarXFCCClientIdentity",
}

// HasWaypointTraffic reports whether test sends traffic through a waypoint.
func HasWaypointTraffic(test string) bool { return !slices.Contains(testsWithoutWaypointTraffic, test) }
