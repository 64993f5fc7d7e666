package metrics

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestTagExtractionMatchesEnvoy compares the output with that of a real Envoy
// 1.40, which ran a waypoint's filters with the stats_config of Istio's
// bootstrap.
func TestTagExtractionMatchesEnvoy(t *testing.T) {
	s := NewStats()
	for _, name := range []string{
		"http.inbound_0.0.0.0_5000;.rbac.allowed", "http.inbound_0.0.0.0_5000;.rbac.denied",
		"http.inbound_0.0.0.0_5000;.rbac.istio_dry_run_deny_.policy.p.shadow_denied",
		"http.inbound_0.0.0.0_5000;.rbac.istio_dry_run_deny_.shadow_allowed",
		"http.inbound_0.0.0.0_5000;.rbac.istio_dry_run_deny_.shadow_denied",
		"http.inbound_0.0.0.0_5000;.rbac.policy.p.allowed",
		"tcp.rbac.allowed", "tcp.rbac.denied", "tcp.rbac.istio_dry_run_allow_.shadow_allowed",
		"tcp.rbac.istio_dry_run_allow_.shadow_denied",
	} {
		s.EnvoyCounter(name).Inc()
		if n, ok := s.Lookup(name); !ok || n != 1 {
			t.Errorf("Lookup(%q) = %d, %v, want 1, true", name, n, ok)
		}
		if n := s.EnvoyCounter(name).Value(); n != 1 {
			t.Errorf("EnvoyCounter(%q).Value() = %d, want 1", name, n)
		}
	}
	const want = `# TYPE envoy_http_rbac counter
envoy_http_rbac{authz_dry_run_action="deny",authz_dry_run_result="allowed",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1
envoy_http_rbac{authz_dry_run_action="deny",authz_dry_run_result="denied",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1
envoy_http_rbac{authz_enforce_result="allowed",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1
envoy_http_rbac{authz_enforce_result="denied",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1
# TYPE envoy_http_rbac_policy_p counter
envoy_http_rbac_policy_p{authz_dry_run_action="deny",authz_dry_run_result="denied",http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1
# TYPE envoy_http_rbac_policy_p_allowed counter
envoy_http_rbac_policy_p_allowed{http_conn_manager_prefix="inbound_0.0.0.0_5000"} 1
# TYPE envoy_tcp counter
envoy_tcp{authz_dry_run_action="allow",authz_dry_run_result="allowed",tcp_prefix="rbac.istio_dry_run_allow_"} 1
envoy_tcp{authz_dry_run_action="allow",authz_dry_run_result="denied",tcp_prefix="rbac.istio_dry_run_allow_"} 1
envoy_tcp{authz_enforce_result="allowed",tcp_prefix="rbac"} 1
envoy_tcp{authz_enforce_result="denied",tcp_prefix="rbac"} 1
`
	var b strings.Builder
	testutil.NoError(t, s.WritePrometheus(&b))
	if b.String() != want {
		t.Errorf("metrics:\n%s\nwant:\n%v", b.String(), want)
	}
}
