package rbac_test

import (
	"encoding/json"
	"strings"
	"testing"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
)

// TestDenialRevealsNoCredential denies requests with a policy that compares a
// header with a shared secret.
func TestDenialRevealsNoCredential(t *testing.T) {
	for _, c := range []struct{ name, header, path, sent string }{
		{"missing header", "x-origin-verify", "/", "accept: */*"},
		{"old key", "x-access-key", "/", "x-access-key: HIDDEN-old"},
		{"session in the path", "x-api-key", "/cart;jsessionid=HIDDEN-session", "accept: */*"},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newDenialRecorder()
			rule := `{"header":{"name":"` + c.header + `","string_match":{"exact":"HIDDEN-valid"}}}`
			f := MustCompile(t, rbac.NewHTTPCompiler(r.Options), "n", ParseJSON(t, &httpv3.RBAC{},
				`{"rules":`+singlePolicyJSON("ALLOW", allowGetRule, rule, matchAnyJSON)+`}`))
			x := New("GET", c.path, c.sent)
			f.Request(x)
			var recent tap.Recent
			recent.Add(x.Record)
			if kept, _ := json.Marshal(recent.List(tap.Filter{})); strings.Contains(string(kept), "HIDDEN") {
				t.Errorf("/recent has a credential: %s", kept)
			}
			if log := strings.Join(r.flushLines(t), "\n"); strings.Contains(log, "HIDDEN") {
				t.Errorf("the log has a credential: %s", log)
			}
		})
	}
}
