package preflight

import (
	"strings"
	"testing"
)

func TestBlockingFindingsNameARemedy(t *testing.T) {
	for want, dump := range map[string]string{
		"change the script": httpDumpJSON(pinnedVersion,
			`lua.v3.Lua "default_source_code": {"inline_string": "function envoy_on_request(h) io.open('a') end"}`),
		"change the setting": httpDumpJSON(`"PROXY_CONFIG": {"proxyMetadata": {"CA_PROVIDER": "GoogleCA"}}`),
	} {
		if got := checkDump(t, dump).Text(); !strings.Contains(got, want) {
			t.Errorf("the report does not contain %q:\n%s", want, got)
		}
	}
}

// A switch watches the traffic, so it lists only the other things that were not checked.
func TestDetailsOmitWhatDependsOnTraffic(t *testing.T) {
	w := WaypointReport{Result: &Result{NotChecked: []string{"EnvoyFilters", dependsOnTraffic}}}
	if got := w.Details(); !strings.Contains(got, "EnvoyFilters") || strings.Contains(got, "depend on the traffic") {
		t.Errorf("Details() = %q, want only EnvoyFilters as not checked", got)
	}
}

func TestInvalidRouteOnEnvoy(t *testing.T) {
	const listener = `{"name": "main_internal", "internal_listener": {}, "filter_chains": [{
		"name": "inbound-vip|80|http|cart.shop.svc.cluster.local",
		"filters": [{"name": "hcm", "typed_config": {
			"@type": "type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager",
			"stat_prefix": "cart",
			"http_filters": [{"name": "router", "typed_config": {"@type": "type.googleapis.com/envoy.extensions.filters.http.router.v3.Router"}}],
			"route_config": {"virtual_hosts": [{"name": "inbound|http|80", "domains": ["*"], "routes": [{
				"match": {"prefix": "/"}, "route": {"cluster": "cart"},
				"metadata": {"filter_metadata": {"istio": {"config": "/apis/networking.istio.io/v1/namespaces/shop/virtual-service/cart"}}},
				"request_headers_to_add": [{"header": {"key": "x-discount", "value": "50%"}}]}]}]}}}]}]}`
	got := checkDump(t, `{"configs": [
		{"@type": "type.googleapis.com/envoy.admin.v3.BootstrapConfigDump", "bootstrap": {"node": {"user_agent_name": "envoy"}}},
		{"@type": "type.googleapis.com/envoy.admin.v3.ListenersConfigDump", "dynamic_listeners": [
			{"error_state": {"failed_configuration": `+listener+`, "details": "incorrect configuration of x-discount"}}]}]}`).Text()
	if !strings.Contains(got, "invalid: VirtualService shop/cart: ") || strings.Count(got, "x-discount") != 1 {
		t.Errorf("the report does not name the VirtualService and its header exactly once:\n%s", got)
	}
	for _, word := range []string{"Envoy ", "supported", "action: none", "inbound"} {
		if strings.Contains(got, word) {
			t.Errorf("the report says %q:\n%s", word, got)
		}
	}
}
