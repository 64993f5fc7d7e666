//go:build envoy

package differential

import (
	"context"
	"errors"
	"testing"
	"time"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/reference"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// configRejectedBy identifies the implementations that reject a configuration.
type configRejectedBy uint8

const (
	rejectedByNeither configRejectedBy = iota
	rejectedByBoth
	rejectedByAuthzOnly // documented in package authz
)

// TestRejectsEveryConfigThatEnvoyRejects compares which configurations Envoy
// and authz accept. It verifies that authz rejects everything that Envoy
// rejects.
func TestRejectsEveryConfigThatEnvoyRejects(t *testing.T) {
	header := func(match string) string { return `{"header": {"name": "x-a", ` + match + `}}` }
	regex := func(expr string) string { return header(`"string_match": {"safe_regex": {"regex": "` + expr + `"}}`) }
	template := func(text string) string {
		return `{"uri_template": {"name": "t", "typed_config": {"@type": "type.googleapis.com/envoy.extensions.path.match.uri_template.v3.UriTemplateMatchConfig", "path_template": "` + text + `"}}}`
	}
	for permission, want := range map[string]configRejectedBy{
		regex(`a|b`): rejectedByNeither, regex(`(`): rejectedByBoth, regex(`\\x{ff}`): rejectedByNeither,
		regex(`\\x{100}`): rejectedByBoth, regex(`a**`): rejectedByBoth, regex(`(?=a)`): rejectedByBoth,
		regex(`a{1001}`): rejectedByBoth, regex(`\\pN`): rejectedByNeither, regex(`\\C`): rejectedByAuthzOnly,
		regex(`a)|(b`): rejectedByBoth, regex(`\\Q\\x{100}\\E`): rejectedByNeither,
		header(`"string_match": {"safe_regex": {"regex": "a"}, "ignore_case": true}`): rejectedByBoth,
		header(`"string_match": {"exact": "a", "ignore_case": true}`):                 rejectedByNeither,
		header(`"string_match": {"prefix": ""}`):                                      rejectedByBoth,
		header(`"string_match": {"exact": ""}`):                                       rejectedByNeither,
		header(`"range_match": {"start": 5, "end": 1}`):                               rejectedByNeither,
		`{"destination_port_range": {"start": 5, "end": 5}}`:                          rejectedByBoth,
		`{"destination_port_range": {"start": -1, "end": 5}}`:                         rejectedByBoth,
		`{"destination_port_range": {"start": 0, "end": 65537}}`:                      rejectedByBoth,
		`{"destination_port": 65535}`:                                                 rejectedByNeither,
		`{"destination_port": 65536}`:                                                 rejectedByBoth,
		`{"destination_ip": {"address_prefix": "10.0.0.300", "prefix_len": 8}}`:       rejectedByBoth,
		`{"destination_ip": {"address_prefix": "10.0.0.1", "prefix_len": 129}}`:       rejectedByBoth,
		`{"destination_ip": {"address_prefix": "10.0.0.1", "prefix_len": 33}}`:        rejectedByNeither,
		`{"any": false}`:   rejectedByBoth,
		template("/a=b/*"): rejectedByNeither, template("/a*b"): rejectedByNeither,
		template("/{a=**}.html"): rejectedByNeither, template("/a b"): rejectedByBoth, template("/é"): rejectedByBoth,
		template("a"): rejectedByBoth, template("/a//b"): rejectedByBoth, template("/{a=}"): rejectedByBoth,
		template("/{1a}"): rejectedByBoth, template("/**/*"): rejectedByBoth,
		template("/{a}/{a}"): rejectedByBoth, template("/{a}/{b}/{c}/{d}/{e}/{f}"): rejectedByBoth,
		template("/{abcdefghijklmnopq}"): rejectedByBoth, template("/{*}"): rejectedByBoth,
		template("/{a=/b}"): rejectedByBoth, template("/{a}.{b}"): rejectedByBoth, template("/*a/b"): rejectedByBoth,
		template("/a|b"):  rejectedByBoth,
		template("/a{b}"): rejectedByAuthzOnly, template("/***"): rejectedByAuthzOnly,
	} {
		rules := &rbacv3.RBAC{}
		err := protojson.Unmarshal([]byte(`{"policies": {"p": {"principals": [{"any": true}], "permissions": [`+
			permission+`]}}}`), rules)
		if err != nil {
			t.Fatalf("parsing %s: %v", permission, err)
		}
		p := &pair.ChainPolicies{Filters: []pair.RBACFilter{{Rules: rules}}}
		_, ours := p.Compile()
		accepted, reason := envoyAccepts(t, p)
		if (ours == nil) != (want == rejectedByNeither) || accepted != (want != rejectedByBoth) {
			t.Errorf("%s: Envoy accepts = %v (%s), authz error = %v, want %v", permission, accepted, reason, ours, want)
		}
	}
}

// envoyAccepts loads the policy set p into a real Envoy and reports whether
// Envoy accepts it. If not, it also returns the reason.
//
// Envoy does not log every rejection, because it rate-limits those messages. A
// set that has not loaded after one second, which is enough for any valid set,
// therefore also counts as rejected.
func envoyAccepts(t *testing.T, p *pair.ChainPolicies) (bool, string) {
	t.Helper()
	e := sharedEnvoy(t)
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	err := e.LoadPolicySets(ctx, []*pair.ChainPolicies{p})
	var rejected *reference.ConfigRejectedError
	switch {
	case err == nil:
		return true, ""
	case !errors.As(err, &rejected) && ctx.Err() == nil:
		t.Fatal(err)
	}
	// Envoy must still accept other sets.
	testutil.NoError(t, e.LoadPolicySets(context.Background(), nil))
	return false, err.Error()
}
