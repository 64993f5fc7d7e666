package rbac_test

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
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
		if !strings.Contains(d.ExplainArgs, "--path '/ADMIN;//users/' ") || !strings.HasPrefix(d.Detail, want) {
			t.Errorf("%s: explain = %q and reason = %q, want %q", name, d.ExplainArgs, d.Detail, want)
		}
	}
}

// A prefixRemover is a route that rewrites a prefix to "/".
type prefixRemover string

func (p prefixRemover) PrefixRewrite(string) authz.PrefixRewrite {
	return authz.PrefixRewrite{Prefix: string(p), Replacement: "/"}
}

func TestDenialNamesCauseAndRemedy(t *testing.T) {
	allow := func(permission, principal string) string {
		return singlePolicyJSON("ALLOW", "p", permission, principal)
	}
	const oneSegment = `{"url_path":{"path":{"safe_regex":{"regex":"/users/[^/]+"}}}}`
	const office = `{"remote_ip":{"address_prefix":"192.0.2.0","prefix_len":24}}`
	for _, c := range []struct {
		rules, path string
		reason      string
		args        string // empty if no command reproduces the denial
	}{
		{allow(oneSegment, matchAnyJSON), "/users/7%2Ftokens", `"/users/7/tokens" (if the backend keeps %2F inside a segment, `, "--path /users/7%2Ftokens "},
		{denyAdminJSON, "/appadmin/users", `"/admin/users", because the route rewrites`, "--path /appadmin/users "},
		{denyAdminJSON, "//" + strings.Repeat("a", 40000), "exceeds the limit for ambiguous paths (20 readings, or 32768 bytes", ""},
		{allow(matchAnyJSON, office), "/", "at 10.0.0.1 is not a known gateway", "--source-ip 10.0.0.1 --remote-ip 192.0.2.7 --not-gateway"},
		{allow(matchAnyJSON, office), "/", "GOWAYPOINT_TRUSTED_GATEWAYS", "--source-ip 10.0.0.1"},
	} {
		x := New("GET", c.path)
		x.Callbacks = &FakeCallbacks{MatchedRoute: prefixRemover("/app")}
		x.Record.DownstreamDirectRemote = x.Conn.RemoteAddr
		x.Record.DownstreamRemote = netip.MustParseAddrPort("192.0.2.7:0")
		x.ForwardedClient = x.Record.DownstreamRemote.Addr()
		buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+c.rules+`}`).Request(x)
		d := x.Record.Authz
		if !strings.Contains(d.Detail, c.reason) {
			t.Errorf("%.20s: reason = %q, want %q", c.path, d.Detail, c.reason)
		}
		hasArgs := strings.Contains(d.ExplainArgs, c.args) && (c.args == "") == (d.ExplainArgs == "")
		if !hasArgs {
			t.Errorf("%.20s: explain = %q, want %q", c.path, d.ExplainArgs, c.args)
		}
	}
}

// A headerRoute is a prefixRemover that also matches a header.
type headerRoute struct{ prefixRemover }

func (headerRoute) MatchesByPathAlone() bool { return false }

// The command would miss the rewrite of such a route, and report ALLOW.
func TestNoCommandForRewriteOfConditionalRoute(t *testing.T) {
	x := New("GET", "/appadmin/users")
	x.Callbacks = &FakeCallbacks{MatchedRoute: headerRoute{"/app"}}
	buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+denyAdminJSON+`}`).Request(x)
	if d := x.Record.Authz; d.Allowed || d.ExplainArgs != "" {
		t.Errorf("allowed = %t and explain = %q, want a denial without a command", d.Allowed, d.ExplainArgs)
	}
}

func TestOpenRequestKeepsItsRewrite(t *testing.T) {
	x := New("GET", "/appadmin/users")
	x.Callbacks = nil
	x.SetForwardedRoute(prefixRemover("/app"))
	f := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+denyAdminJSON+`}`)
	if denial, _ := f.(filter.Reevaluator).Reevaluate(x, false); denial == nil {
		t.Error("Reevaluate() allows the request, want a denial")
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
