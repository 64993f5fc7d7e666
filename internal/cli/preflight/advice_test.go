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
