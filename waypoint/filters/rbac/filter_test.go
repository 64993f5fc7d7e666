package rbac_test

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// singlePolicyJSON returns the JSON of RBAC rules with the given action and one
// policy, which has the given name, permission and principal.
func singlePolicyJSON(action, name, permission, principal string) string {
	return fmt.Sprintf(`{"action":%q,"policies":{%q:{"permissions":[%s],"principals":[%s]}}}`, action, name,
		permission, principal)
}

const matchAnyJSON = `{"any":true}`

func methodPermissionJSON(m string) string {
	return fmt.Sprintf(`{"header":{"name":":method","string_match":{"exact":%q}}}`, m)
}

func buildHTTPFilter(t testing.TB, stats *metrics.Stats, config string) filter.HTTPFilter {
	t.Helper()
	return MustCompile(t, rbac.NewHTTPCompiler(rbac.Options{Stats: stats}), "envoy.filters.http.rbac",
		ParseJSON(t, &httpv3.RBAC{}, config))
}

func checkCounters(t testing.TB, stats *metrics.Stats, want map[string]uint64) {
	t.Helper()
	for name, n := range want {
		if got, ok := stats.Lookup(name); !ok || got != n {
			t.Errorf("%s is %d (%v), want %d", name, got, ok, n)
		}
	}
}

func metadataString(x *filter.Exchange, key string) string {
	return x.Metadata.Get(httpMetadataNamespace, key).GetStringValue()
}

const httpMetadataNamespace = "envoy.filters.http.rbac"

func TestAllowPolicyDeniesUnmatchedRequests(t *testing.T) {
	stats := metrics.NewStats()
	f := buildHTTPFilter(t, stats, `{"rules":`+
		singlePolicyJSON("ALLOW", "ns[a]-policy[get only]-rule[0]", methodPermissionJSON("GET"), matchAnyJSON)+`}`)

	x := New("GET", "/")
	if f.Request(x) != filter.Continue {
		t.Fatal("Request(GET) was denied, want Continue")
	}
	if metadataString(x, "enforced_engine_result") != "allowed" ||
		metadataString(x, "enforced_effective_policy_id") != "ns[a]-policy[get only]-rule[0]" {
		t.Errorf("metadata = %v, want allowed by rule 0 of a/get only",
			x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	}

	x = New("POST", "/")
	if f.Request(x) != filter.Stop {
		t.Fatal("Request(POST) was allowed, want Stop")
	}
	r := x.TakeReply()
	if r.Status != 403 {
		t.Errorf("status = %d, want 403", r.Status)
	}
	if r.Body != "RBAC: access denied" {
		t.Errorf(`body = %q, want "RBAC: access denied"`, r.Body)
	}
	if want := "rbac_access_denied_matched_policy[none]"; r.Details != want {
		t.Errorf("details = %q, want %q", r.Details, want)
	}
	if r.ResponseFlag != 0 {
		t.Errorf("response flag = %v, want none", r.ResponseFlag)
	}
	if got := metadataString(x, "enforced_engine_result"); got != "denied" {
		t.Errorf(`enforced_engine_result = %q, want "denied"`, got)
	}
	if got := x.Metadata.Get(httpMetadataNamespace, "enforced_effective_policy_id"); got != nil {
		t.Errorf("enforced_effective_policy_id = %v, want nil", got)
	}
	checkCounters(t, stats, map[string]uint64{
		"http.rbac.allowed": 1, "http.rbac.denied": 1, "http.rbac.shadow_allowed": 0, "http.rbac.shadow_denied": 0,
	})
}

func TestDenyNamesThePolicy(t *testing.T) {
	f := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+
		singlePolicyJSON("DENY", "ns[a]-policy[no post]-rule[0]", methodPermissionJSON("POST"), matchAnyJSON)+`}`)
	x := New("POST", "/")
	if f.Request(x) != filter.Stop {
		t.Fatal("Request(POST) was allowed, want Stop")
	}
	r := x.TakeReply()
	if r.Details != "rbac_access_denied_matched_policy[ns[a]-policy[no_post]-rule[0]]" {
		t.Errorf("reply = %+v, want details that name ns[a]-policy[no_post]-rule[0]", r)
	}
}

// TestPoliciesIgnorePathParametersLikeRouting verifies that RBAC policies
// ignore path parameters (";x") when routing ignores them, because /cart;x is
// then served as /cart.
func TestPoliciesIgnorePathParametersLikeRouting(t *testing.T) {
	f := buildHTTPFilter(t, metrics.NewStats(),
		`{"rules":`+singlePolicyJSON("ALLOW", "cart", `{"url_path":{"path":{"exact":"/cart"}}}`, matchAnyJSON)+`}`)
	for path, denied := range map[string][2]bool{
		"/cart": {false, false}, "/cart;x": {true, false}, "/cart;x?a": {true, false}, "/other;x": {true, true},
	} {
		for ignored, want := range map[bool]bool{false: denied[0], true: denied[1]} {
			x := New("GET", path)
			x.IgnorePathParameters = ignored
			if got := f.Request(x) == filter.Stop; got != want {
				t.Errorf("%s with parameters ignored = %v: denied = %v, want %v", path, ignored, got, want)
			}
		}
	}
}

// TestPolicySeesUpgradeHeaders verifies that policies can match the upgrade and
// connection headers, although the HTTP codec stores them separately from the
// other headers. Policies must not see :protocol.
func TestPolicySeesUpgradeHeaders(t *testing.T) {
	protocol := buildHTTPFilter(t, metrics.NewStats(), `{"rules":`+
		singlePolicyJSON("ALLOW", "p", `{"header":{"name":":protocol","present_match":true}}`, matchAnyJSON)+`}`)
	x := New("GET", "/")
	x.Request.Upgrade = "websocket"
	if protocol.Request(x) != filter.Stop {
		t.Error("a policy on :protocol did not match, want Stop")
	}
	for _, header := range []string{
		`{"header":{"name":"upgrade","string_match":{"exact":"websocket"}}}`,
		`{"header":{"name":"connection","string_match":{"exact":"Upgrade"}}}`,
	} {
		f := buildHTTPFilter(t, metrics.NewStats(),
			`{"rules":`+singlePolicyJSON("DENY", "no websockets", header, matchAnyJSON)+`}`)
		x := New("GET", "/")
		if f.Request(x) != filter.Continue {
			t.Error("Request() without an upgrade was denied, want Continue")
		}
		x = New("GET", "/")
		x.Request.Upgrade = "websocket"
		x.Request.ConnectionHeader = "Upgrade"
		if f.Request(x) != filter.Stop {
			t.Errorf("a WebSocket request passed a DENY on %s, want Stop", header)
		}
	}
}

// TestAbsentAndEmptyRules verifies that absent rules enforce nothing, and that
// empty rules deny everything.
func TestAbsentAndEmptyRules(t *testing.T) {
	if buildHTTPFilter(t, metrics.NewStats(),
		`{"shadow_rules_stat_prefix":"istio_dry_run_allow_"}`).Request(New("GET", "/")) != filter.Continue {
		t.Error("Request() without rules was denied, want Continue")
	}
	if buildHTTPFilter(t, metrics.NewStats(), `{"rules":{}}`).Request(New("GET", "/")) != filter.Stop {
		t.Error("Request() with empty rules was allowed, want Stop")
	}
}

func TestShadowRulesReportOnly(t *testing.T) {
	stats := metrics.NewStats()
	f := buildHTTPFilter(t, stats, `{"shadow_rules_stat_prefix":"istio_ext_authz_","shadow_rules":`+
		singlePolicyJSON("DENY", "istio-ext-authz-opa-ns[a]-policy[p]-rule[0]", methodPermissionJSON("GET"),
			matchAnyJSON)+`}`)
	x := New("GET", "/")
	if f.Request(x) != filter.Continue {
		t.Fatal("Request() was denied by shadow rules, want Continue")
	}
	if metadataString(x, "istio_ext_authz_shadow_engine_result") != "denied" ||
		metadataString(x,
			"istio_ext_authz_shadow_effective_policy_id") != "istio-ext-authz-opa-ns[a]-policy[p]-rule[0]" {
		t.Errorf("metadata = %v, want a shadow denial by rule 0 of a/p",
			x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	}
	// A second filter whose rules do not match keeps the first filter's policy
	// in the metadata.
	g := buildHTTPFilter(t, stats, `{"shadow_rules_stat_prefix":"istio_ext_authz_","shadow_rules":`+
		singlePolicyJSON("DENY", "other", methodPermissionJSON("PUT"), matchAnyJSON)+`}`)
	g.Request(x)
	if metadataString(x, "istio_ext_authz_shadow_effective_policy_id") == "" ||
		metadataString(x, "istio_ext_authz_shadow_engine_result") != "allowed" {
		t.Errorf("metadata = %v, want a shadow allow that keeps the policy ID",
			x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	}
	checkCounters(t, stats, map[string]uint64{
		"http.rbac.istio_ext_authz_.shadow_denied": 1, "http.rbac.istio_ext_authz_.shadow_allowed": 1,
	})
}

func TestLogActionSetsAccessLogHintWithoutDenying(t *testing.T) {
	f := buildHTTPFilter(t, metrics.NewStats(),
		`{"rules":`+singlePolicyJSON("LOG", "audit", methodPermissionJSON("GET"), matchAnyJSON)+`}`)
	for m, want := range map[string]bool{"GET": true, "PUT": false} {
		x := New(m, "/")
		if f.Request(x) != filter.Continue {
			t.Errorf("%s: Request() stopped, want LOG rules to have no effect", m)
		}
		if v := x.Metadata.Get("envoy.common", "access_log_hint"); v == nil || v.GetBoolValue() != want {
			t.Errorf("%s: hint %v, want %v", m, v, want)
		}
	}
}

// TestRulesMatchEachRequestAttribute verifies that RBAC rules can match on each
// request attribute, such as the client's principal. For each attribute, it
// checks one request that must match the rule and one that must not. The
// functions change and mismatch build these two requests from a default
// request, and nil means no modification.
func TestRulesMatchEachRequestAttribute(t *testing.T) {
	jwt, err := structpb.NewStruct(map[string]any{"payload": map[string]any{"iss": "me"}})
	testutil.NoError(t, err)
	for name, c := range map[string]struct {
		permission, principal string
		change                func(x *filter.Exchange)
		mismatch              func(x *filter.Exchange)
	}{
		"principal": {
			principal: `{"filter_state":{"key":"io.istio.peer_principal","string_match":{"exact":"` +
				Principal + `"}}}`,
			mismatch: func(x *filter.Exchange) {
				x.Conn.FilterState.Set(filter.PeerPrincipalKey, "spiffe://cluster.local/ns/x/sa/web",
					filter.NotShared)
			},
		},
		"the request's own state comes first": {
			principal: `{"filter_state":{"key":"io.istio.peer_principal","string_match":{"exact":"spiffe://mine"}}}`,
			change: func(x *filter.Exchange) {
				x.State.Set(filter.PeerPrincipalKey, "spiffe://mine", filter.NotShared)
			},
		},
		"direct_remote_ip is the HBONE peer's": {
			principal: `{"direct_remote_ip":{"address_prefix":"10.0.0.0","prefix_len":24}}`,
			mismatch:  func(x *filter.Exchange) { x.Conn.RemoteAddr = netip.MustParseAddrPort("10.0.1.1:1") },
		},
		"an address of the other family's form": {
			principal: `{"direct_remote_ip":{"address_prefix":"10.0.0.0","prefix_len":24}}`,
			change:    func(x *filter.Exchange) { x.Conn.RemoteAddr = netip.MustParseAddrPort("[::ffff:10.0.0.1]:1") },
			mismatch:  func(x *filter.Exchange) { x.Conn.RemoteAddr = netip.MustParseAddrPort("[::ffff:10.0.1.1]:1") },
		},
		"remote_ip is the client's": {
			principal: `{"remote_ip":{"address_prefix":"192.0.2.1","prefix_len":32}}`,
			change: func(x *filter.Exchange) {
				x.ForwardedClient = netip.MustParseAddr("192.0.2.1")
				x.ForwardedByGateway = true
			},
		},
		"destination_ip": {
			permission: `{"destination_ip":{"address_prefix":"10.96.0.10","prefix_len":32}}`,
			mismatch:   func(x *filter.Exchange) { x.Conn.LocalAddr = netip.MustParseAddrPort("10.96.0.11:80") },
		},
		"destination_port": {
			permission: `{"destination_port":80}`,
			mismatch:   func(x *filter.Exchange) { x.Conn.LocalAddr = netip.MustParseAddrPort("10.96.0.10:81") },
		},
		"requested_server_name": {
			permission: `{"requested_server_name":{"exact":"sni.example"}}`,
			change:     func(x *filter.Exchange) { x.Conn.ServerName = "sni.example" },
		},
		"header": {
			principal: `{"header":{"name":"x-role","string_match":{"exact":"admin"}}}`,
			change:    func(x *filter.Exchange) { x.Request.Fields.Append("x-role", "admin") },
			mismatch: func(x *filter.Exchange) {
				x.Request.Fields.Append("x-role", "guest")
				x.Request.Fields.Append("x-role", "admin")
			},
		},
		":authority": {
			permission: `{"header":{"name":":authority","string_match":{"exact":"SHOP.example","ignore_case":true}}}`,
			mismatch:   func(x *filter.Exchange) { x.Request.Authority = "shop.example:5000" },
		},
		"path without query": {
			permission: `{"url_path":{"path":{"exact":"/a"}}}`,
			change:     func(x *filter.Exchange) { x.Request.Path = "/a?x=/b" },
		},
		"claims": {
			principal: `{"metadata":{"filter":"envoy.filters.http.jwt_authn","path":[{"key":"payload"},{"key":"iss"}],"value":{"string_match":{"exact":"me"}}}}`,
			change:    func(x *filter.Exchange) { x.Metadata.Merge("envoy.filters.http.jwt_authn", jwt) },
		},
		"authenticated": {
			principal: `{"authenticated":{"principal_name":{"exact":"spiffe://td/ns/a/sa/b"}}}`,
			change: func(x *filter.Exchange) {
				x.Conn.TLS = true
				x.Conn.PeerURISAN = "spiffe://td/ns/a/sa/b"
			},
			// Set, but the connection has no TLS.
			mismatch: func(x *filter.Exchange) { x.Conn.PeerURISAN = "spiffe://td/ns/a/sa/b" },
		},
	} {
		t.Run(name, func(t *testing.T) {
			if c.permission == "" {
				c.permission = matchAnyJSON
			}
			if c.principal == "" {
				c.principal = matchAnyJSON
			}
			f := buildHTTPFilter(t, metrics.NewStats(),
				`{"rules":`+singlePolicyJSON("ALLOW", "p", c.permission, c.principal)+`}`)
			x := New("GET", "/")
			if c.change != nil {
				c.change(x)
			}
			if f.Request(x) != filter.Continue {
				t.Error("does not match")
			}
			x = New("GET", "/")
			if c.mismatch != nil {
				c.mismatch(x)
			}
			if f.Request(x) != filter.Stop {
				t.Error("Request() without the attribute was allowed, want Stop")
			}
		})
	}
}

func TestPerRouteRulesReplaceFilterRules(t *testing.T) {
	stats := metrics.NewStats()
	c := rbac.NewHTTPCompiler(rbac.Options{Stats: stats})
	f := buildHTTPFilter(t, stats, `{"rules_stat_prefix":"mine_","rules":`+
		singlePolicyJSON("ALLOW", "p", methodPermissionJSON("GET"), matchAnyJSON)+`}`)
	route := func(config string) any {
		r, err := c.NewPerRouteConfig(ParseJSON(t, &httpv3.RBACPerRoute{}, config))
		testutil.NoError(t, err)
		return r
	}
	x := New("PUT", "/")
	SetPerRouteConfig(x,
		route(`{"rbac":{"rules":`+singlePolicyJSON("ALLOW", "put", methodPermissionJSON("PUT"), matchAnyJSON)+`}}`))
	if f.Request(x) != filter.Continue {
		t.Errorf(`metadata = %v, want allowed by "put" under the prefix mine_`,
			x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	} else if got := metadataString(x, "mine_enforced_effective_policy_id"); got != "put" {
		t.Errorf(`policy = %q, want "put"`, got)
	} else if metadataString(x, "mine_enforced_engine_result") != "allowed" {
		t.Errorf("metadata = %v, want the result allowed under the prefix mine_", x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	}
	x = New("PUT", "/")
	SetPerRouteConfig(x, route(`{"rbac":{"rules_stat_prefix":"other_","rules":{}}}`))
	if f.Request(x) != filter.Stop || metadataString(x, "other_enforced_engine_result") != "denied" {
		t.Errorf("metadata = %v, want denied under the prefix other_",
			x.Metadata.NamespaceAsStruct(httpMetadataNamespace))
	}
	x = New("PUT", "/")
	SetPerRouteConfig(x, route(`{}`))
	if f.Request(x) != filter.Continue {
		t.Error("Request() on a route without rules stopped, want Continue")
	}
	_, err := c.NewPerRouteConfig(ParseJSON(t, &httpv3.RBACPerRoute{},
		`{"rbac":{"matcher":{"on_no_match":{"keep_matching":true,"matcher":{}}}}}`))
	if err == nil || !strings.Contains(err.Error(), "rbac.matcher.on_no_match.keep_matching") {
		t.Errorf("NewPerRouteConfig() error = %v, want one that names keep_matching", err)
	}
}

// On a held chain, the newest policies must deny exactly what they deny otherwise.
func TestDenyOnlyFilterDecidesLikeFilter(t *testing.T) {
	c := rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats()})
	allowOnly := func(method string) string {
		return `{"rules":` + singlePolicyJSON("ALLOW", "p", methodPermissionJSON(method), matchAnyJSON) + `}`
	}
	for _, tc := range []struct {
		config, routeConfig string
		want                filter.Action // for a GET request
	}{
		{allowOnly("GET"), "", filter.Continue},
		{allowOnly("PUT"), "", filter.Stop},
		{`{}`, "", filter.Continue},
		{allowOnly("GET"), `{"rbac":` + allowOnly("PUT") + `}`, filter.Stop},
		{`{}`, `{"rbac":` + allowOnly("PUT") + `}`, filter.Stop},
		{allowOnly("PUT"), `{"rbac":` + allowOnly("GET") + `}`, filter.Continue},
		{allowOnly("PUT"), `{}`, filter.Continue},
	} {
		x := New("GET", "/")
		if tc.routeConfig != "" {
			perRoute := ParseJSON(t, &httpv3.RBACPerRoute{}, tc.routeConfig)
			SetPerRouteConfig(x, testutil.Must(c.NewPerRouteConfig(perRoute)))
		}
		f := buildHTTPFilter(t, metrics.NewStats(), tc.config).(filter.Policy).DenyOnly()
		if got := f.Request(x); got != tc.want {
			t.Errorf("with %s and route settings %s, Request() = %v, want %v", tc.config, tc.routeConfig, got, tc.want)
		}
	}
}

// TestUnsupportedConfigIsRejected verifies that unsupported configuration fails
// to compile, so that the filter chain fails closed.
func TestUnsupportedConfigIsRejected(t *testing.T) {
	for _, config := range []string{
		`{"matcher":{"on_no_match":{"keep_matching":true,"matcher":{}}}}`,
		`{"shadow_matcher":{"on_no_match":{"keep_matching":true,"matcher":{}}}}`,
		`{"rules":{"policies":{"p":{"permissions":[{"any":true}],"principals":[{"any":true}],"condition":{}}}}}`,
	} {
		f, err := rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats()}).New("n",
			ParseJSON(t, &httpv3.RBAC{}, config))
		if err == nil {
			t.Errorf("compiling %s = %v, want an error", config, f)
		}
	}
	_, err := rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats()}).New("n", &networkv3.RBAC{})
	if err == nil {
		t.Error("New() with a network config succeeded, want an error")
	}
}

func TestNetworkFilterEnforcesPortRules(t *testing.T) {
	stats := metrics.NewStats()
	f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: stats}), "envoy.filters.network.rbac",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.",
		"shadow_rules_stat_prefix":"istio_dry_run_allow_","shadow_rules":{},"rules":`+
			singlePolicyJSON("DENY", "ns[a]-policy[no 9000]-rule[0]", `{"destination_port":9000}`,
				`{"filter_state":{"key":"io.istio.peer_principal","string_match":{"prefix":"spiffe://cluster.local/"}}}`)+`}`))
	conn := New("GET", "/").Conn
	if d := f.Connect(conn); d != nil {
		t.Errorf("Connect() to port 80 = %+v, want no denial", d)
	}
	conn.LocalAddr = netip.MustParseAddrPort("10.96.0.10:9000")
	d := f.Connect(conn)
	if d == nil {
		t.Fatal("Connect() to port 9000 was allowed, want a denial")
	}
	if want := "rbac_access_denied_matched_policy[ns[a]-policy[no_9000]-rule[0]]"; d.TerminationDetails != want {
		t.Errorf("TerminationDetails = %q, want %q", d.TerminationDetails, want)
	}
	if d.ResponseFlag != 0 {
		t.Errorf("response flag = %v, want none", d.ResponseFlag)
	}
	checkCounters(t, stats, map[string]uint64{
		"tcp.rbac.allowed": 1, "tcp.rbac.denied": 1, "tcp.rbac.istio_dry_run_allow_.shadow_denied": 2,
	})
	if len(Warnings(f)) != 1 {
		t.Errorf("warnings = %q, want one", Warnings(f))
	}
	_, err := rbac.NewNetworkFilterCompiler(rbac.Options{Stats: stats}).New("n",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+
			singlePolicyJSON("ALLOW", "p", methodPermissionJSON("GET"), matchAnyJSON)+`}`))
	if err == nil {
		t.Error("compiling header rules for a network filter succeeded, want an error")
	}
}

const matcherActionJSONTemplate = `{"action":{"name":"a","typed_config":{"@type":"type.googleapis.com/envoy.config.rbac.v3.Action","name":%q,"action":%q}}}`

// headerMatcherTreeJSON returns the JSON of a matcher tree that maps each value
// of the header "x" to an action.
func headerMatcherTreeJSON(action map[string]string) string {
	var entries []string
	for value, on := range action {
		entries = append(entries, fmt.Sprintf("%q:%s", value, on))
	}
	return `{"matcher_tree":{"input":{"name":"i","typed_config":{"@type":"type.googleapis.com/envoy.type.matcher.v3.HttpRequestHeaderMatchInput",
		"header_name":"x"}},"exact_match_map":{"map":{` + strings.Join(entries, ",") + `}}}}`
}

// TestMatcherTreeDecidesLikeEnvoy verifies that a matcher tree produces the
// same responses and metadata as a real Envoy 1.40.
func TestMatcherTreeDecidesLikeEnvoy(t *testing.T) {
	tree := headerMatcherTreeJSON(map[string]string{
		"1": fmt.Sprintf(matcherActionJSONTemplate, "log it", "LOG"),
		"2": fmt.Sprintf(matcherActionJSONTemplate, "deny it", "DENY"),
		"3": fmt.Sprintf(matcherActionJSONTemplate, "allow it", "ALLOW"),
	})
	f := buildHTTPFilter(t, metrics.NewStats(), `{"rules":{},"matcher":`+tree+`,"shadow_matcher":`+tree+`}`)
	for _, c := range []struct {
		value, policy, details, hint string
	}{
		{"1", "log it", "", "true"},
		{"2", "deny it", "rbac_access_denied_matched_policy[deny_it]", "false"},
		{"3", "allow it", "", "false"},
		{"4", "", "rbac_access_denied_matched_policy[none]", ""},
	} {
		x := New("GET", "/", "x: "+c.value)
		passed := f.Request(x) == filter.Continue
		if details := x.TakeReply().Details; passed != (c.details == "") || details != c.details {
			t.Errorf("%s: allowed = %v with details %q, want details %q", c.value, passed, details, c.details)
		}
		result := map[bool]string{true: "allowed", false: "denied"}[passed]
		for key, want := range map[string]string{
			"enforced_effective_policy_id": c.policy,
			"enforced_engine_result":       result,
			"shadow_effective_policy_id":   c.policy,
			"shadow_engine_result":         result,
		} {
			if got := metadataString(x, key); got != want {
				t.Errorf("%s: %s = %q, want %q", c.value, key, got, want)
			}
		}
		hint := ""
		if v := x.Metadata.Get("envoy.common", "access_log_hint"); v != nil {
			hint = fmt.Sprint(v.GetBoolValue())
		}
		if hint != c.hint {
			t.Errorf("%s: hint %q, want %q", c.value, hint, c.hint)
		}
	}
	if notes := Warnings(f); len(notes) != 1 || !strings.Contains(notes[0], "rules") {
		t.Errorf("warnings = %q, want one that rules next to a matcher have no effect", notes)
	}
}

// TestPerPolicyCountersUseEnvoyNames verifies that per-policy counters have
// Envoy's names and exist only after they have been incremented.
func TestPerPolicyCountersUseEnvoyNames(t *testing.T) {
	stats := metrics.NewStats()
	f := buildHTTPFilter(t, stats, `{"track_per_rule_stats":true,"rules_stat_prefix":"r_","rules":`+
		singlePolicyJSON("ALLOW", "ns[a]-policy[b c.d]-rule[0]", methodPermissionJSON("GET"), matchAnyJSON)+
		`,"shadow_rules":`+singlePolicyJSON("DENY", "sh.p", methodPermissionJSON("GET"), matchAnyJSON)+`}`)
	f.Request(New("GET", "/"))
	f.Request(New("GET", "/"))
	f.Request(New("PUT", "/"))
	checkCounters(t, stats, map[string]uint64{
		"http.rbac.r_.allowed": 2, "http.rbac.r_.denied": 1, "http.rbac.shadow_denied": 2,
		"http.rbac.shadow_allowed":                                1,
		"http.rbac.r_.policy.ns[a]-policy[b c.d]-rule[0].allowed": 2, "http.rbac.policy.sh.p.shadow_denied": 2,
	})
	if _, ok := stats.Lookup("http.rbac.r_.policy.ns[a]-policy[b c.d]-rule[0].denied"); ok {
		t.Error("found a denied counter for a policy that never denied, want none")
	}
	// A route can turn per-policy counters on or off.
	x := New("GET", "/")
	r, err := rbac.NewHTTPCompiler(rbac.Options{Stats: stats}).NewPerRouteConfig(ParseJSON(t,
		&httpv3.RBACPerRoute{},
		`{"rbac":{"rules":`+singlePolicyJSON("ALLOW", "route", methodPermissionJSON("GET"), matchAnyJSON)+`}}`))
	testutil.NoError(t, err)
	SetPerRouteConfig(x, r)
	f.Request(x)
	if _, ok := stats.Lookup("http.rbac.r_.policy.route.allowed"); ok {
		t.Error("the route did not ask for counters per policy")
	}
	checkCounters(t, stats, map[string]uint64{"http.rbac.r_.allowed": 3})
}

func TestAuditLogFollowsAuditCondition(t *testing.T) {
	audited := func(rules, condition string) string {
		return strings.TrimSuffix(rules, "}") + `,"audit_logging_options":{"audit_condition":"` + condition +
			`","logger_configs":[{"audit_logger":
			{"name":"s","typed_config":{"@type":"type.googleapis.com/envoy.extensions.rbac.audit_loggers.stream.v3.StdoutAuditLog"}}}]}}`
	}
	var out strings.Builder
	o := rbac.Options{Stats: metrics.NewStats(), AuditWriter: &out}
	f := MustCompile(t, rbac.NewHTTPCompiler(o), "my-filter", ParseJSON(t, &httpv3.RBAC{},
		`{"rules":`+audited(singlePolicyJSON("ALLOW", "get", methodPermissionJSON("GET"), matchAnyJSON), "ON_DENY")+
			`,"shadow_rules":`+audited(singlePolicyJSON("DENY", "dry", methodPermissionJSON("GET"), matchAnyJSON),
			"ON_DENY_AND_ALLOW")+`}`))
	f.Request(New("GET", "/a?token=secret"))
	f.Request(New("PUT", "/b"))
	network := MustCompile(t, rbac.NewNetworkFilterCompiler(o), "tcp-filter",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","rules":`+
			audited(singlePolicyJSON("ALLOW", "p", `{"destination_port":1}`, matchAnyJSON), "ON_DENY")+`}`))
	network.Connect(New("GET", "/").Conn)

	var got []string
	for line := range strings.Lines(out.String()) {
		var l struct {
			Line map[string]any `json:"rbac_audit_log"`
		}
		testutil.NoError(t, json.Unmarshal([]byte(line), &l))
		got = append(got, fmt.Sprint(l.Line["policy_name"], " ", l.Line["matched_rule"], " ", l.Line["authorized"],
			" shadow ", l.Line["shadow"], " ", l.Line["principal"], " ", l.Line["rpc_method"]))
	}
	want := []string{
		"my-filter dry false shadow true " + Principal + " /a",
		"my-filter  true shadow true " + Principal + " /b",
		"my-filter  false shadow <nil> " + Principal + " /b",
		"tcp-filter  false shadow <nil> " + Principal + " <nil>",
	}
	if !slices.Equal(got, want) {
		t.Errorf("audit log:\n%s\nwant:\n%q", strings.Join(got, "\n"), want)
	}
}

func TestDelayDenyPostponesConnectionClose(t *testing.T) {
	f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}), "n",
		ParseJSON(t, &networkv3.RBAC{}, `{"stat_prefix":"tcp.","delay_deny":"0.5s","rules":{}}`))
	if d := f.Connect(New("GET", "/").Conn); d == nil || d.CloseDelay != 500*time.Millisecond {
		t.Errorf("Connect() = %+v, want a denial with a delay of 500ms", d)
	}
}

// TestRecordedIstiodPolicyIsEnforced runs the filters that a real istiod sent
// for a GET-only policy on a Service with HTTP and TCP ports.
func TestRecordedIstiodPolicyIsEnforced(t *testing.T) {
	text, err := os.ReadFile("testdata/istiod.json")
	testutil.NoError(t, err)
	var list []struct {
		Chain  string
		Config json.RawMessage
	}
	testutil.NoError(t, json.Unmarshal(text, &list))
	seen := map[string]int{}
	for _, e := range list {
		var a anypb.Any
		testutil.NoError(t, protojson.Unmarshal(e.Config, &a))
		m, err := a.UnmarshalNew()
		testutil.NoError(t, err)
		switch m := m.(type) {
		case *httpv3.RBAC:
			seen["http"]++
			f := MustCompile(t, rbac.NewHTTPCompiler(rbac.Options{Stats: metrics.NewStats()}),
				"envoy.filters.http.rbac", m)
			if f.Request(New("GET", "/hello")) != filter.Continue || f.Request(New("POST", "/hello")) != filter.Stop {
				t.Errorf("%s: GET must pass, POST not", e.Chain)
			}
		case *networkv3.RBAC:
			seen["tcp"]++
			f := MustCompile(t, rbac.NewNetworkFilterCompiler(rbac.Options{Stats: metrics.NewStats()}),
				"envoy.filters.network.rbac", m)
			d := f.Connect(New("GET", "/").Conn)
			if d == nil || d.TerminationDetails != "rbac_access_denied_matched_policy[none]" {
				t.Errorf("%s: an ALLOW policy about HTTP must deny TCP: %+v", e.Chain, d)
			}
		}
	}
	if seen["http"] == 0 || seen["tcp"] == 0 {
		t.Errorf("filters in the fixture = %v, want both http and tcp", seen)
	}
}
