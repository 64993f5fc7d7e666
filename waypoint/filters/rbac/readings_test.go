package rbac_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

var denyAdminJSON = singlePolicyJSON("DENY", "no admin", `{"url_path":{"path":{"exact":"/admin/users"}}}`, matchAnyJSON)

func TestDenialNamesReading(t *testing.T) {
	const path = "/ADMIN;jsessionid=secret//users/"
	f := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+denyAdminJSON+`}`)
	x := New("GET", path)
	f.Request(x)
	reevaluated, _ := f.(filter.Reevaluator).Reevaluate(New("GET", path), false)
	if reevaluated == nil {
		t.Fatal("Reevaluate() allows the request, want a denial")
	}
	for name, d := range map[string]telemetry.Authz{"a new request": x.Record.Authz, "an open one": reevaluated.AuthzDecision} {
		const want = `a backend may read the path as "/admin/users": DENY policy`
		if !strings.Contains(d.ExplainArgs, "--path /admin/users ") || !strings.HasPrefix(d.Detail, want) {
			t.Errorf("%s: explain = %q and reason = %q, want %q", name, d.ExplainArgs, d.Detail, want)
		}
	}
}

func TestDryRunAndAuditSeeReadings(t *testing.T) {
	audit := strings.Replace(denyAdminJSON, "DENY", "LOG", 1)
	x := New("GET", "//admin/users")
	action := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+audit+`,"shadow_rules":`+denyAdminJSON+`}`).Request(x)
	dryRun := metadataString(x, "shadow_engine_result")
	hint := x.Metadata.NamespaceAsStruct("envoy.common").GetFields()["access_log_hint"].GetBoolValue()
	if action != filter.Continue || dryRun != "denied" || !hint {
		t.Errorf("action = %v, dry run = %q, log hint = %t; want Continue, denied and true", action, dryRun, hint)
	}
}
