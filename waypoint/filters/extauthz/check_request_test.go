package extauthz

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	authzv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ext_authz/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/ext_authz/v3"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// TestCheckRequestAttributes verifies that the optional attributes of a request
// are sent to the service only if they are configured.
func TestCheckRequestAttributes(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{"ok_response":{}}`)
	sentAttributes := func(config string) string {
		x := New("GET", "/\xff", "x-envoy-downstream-service-cluster: web\xc0", "x-a: 1", "x-a: \xe2\x82\xac\xff")
		x.Conn.ServerName = "shop.example"
		x.Metadata.SetString("mine", "key", "of the request")
		GetFakeCallbacks(x).MatchedRoute = &route.Route{
			Metadata: ParseJSON(t, &corev3.Metadata{},
				`{"filter_metadata":{"mine":{"key":"of the route"}},"typed_filter_metadata":{"mine":{"@type":"type.googleapis.com/google.protobuf.StringValue","value":"typed"}}}`),
		}
		x.Record.Wanted = telemetry.WantPolicyTime
		x.Record.Start = time.Now().Add(-time.Second)
		if e.grpcFilter("grpc", config).Request(x) != filter.Continue {
			t.Fatalf("%s: Request() replied %+v, want Continue", config, x.TakeReply())
		}
		if r := x.Record.Timing; r.PolicyStart < telemetry.At(time.Second) || r.PolicyEnd < r.PolicyStart {
			t.Errorf("policy time = %v to %v, want an interval that starts after 1s", r.PolicyStart, r.PolicyEnd)
		}
		checks := e.requests()
		a := checks[len(checks)-1].GetAttributes()
		h := a.GetRequest().GetHttp()
		if got := h.GetPath(); got != "/!" {
			t.Errorf(`path = %q, want "/!"`, got)
		}
		if got := a.GetSource().GetService(); got != "web!" {
			t.Errorf(`source service = %q, want "web!"`, got)
		}
		if got := h.GetHeaders()["x-a"]; got != "1,€!" {
			t.Errorf(`x-a = %q, want "1,€!"`, got)
		}
		var got []string
		for name, is := range map[string]bool{
			"SNI": a.GetTlsSession().GetSni() == "shop.example",
			"metadata": a.GetMetadataContext().
				GetFilterMetadata()["mine"].GetFields()["key"].GetStringValue() == "of the request",
			"route": a.GetRouteMetadataContext().
				GetFilterMetadata()["mine"].GetFields()["key"].GetStringValue() == "of the route",
			"typed": strings.HasSuffix(
				a.GetRouteMetadataContext().GetTypedFilterMetadata()["mine"].GetTypeUrl(), "StringValue"),
			"more than wanted": len(a.GetMetadataContext().GetFilterMetadata())+
				len(a.GetRouteMetadataContext().GetFilterMetadata())+
				len(a.GetRouteMetadataContext().GetTypedFilterMetadata()) > 3,
		} {
			if is {
				got = append(got, name)
			}
		}
		return strings.Join(slices.Sorted(slices.Values(got)), " ")
	}
	if got := sentAttributes(""); got != "" {
		t.Errorf("optional attributes by default = %q, want none", got)
	}
	got := sentAttributes(
		`,"include_tls_session":true,"metadata_context_namespaces":["mine","none"],"route_metadata_context_namespaces":["mine","none"],"route_typed_metadata_context_namespaces":["mine","none"]`)
	if got != "SNI metadata route typed" {
		t.Errorf(`optional attributes = %q, want "SNI metadata route typed"`, got)
	}
}

// TestConnectionCheckAttributes verifies the attributes that are sent for a
// connection. An unknown address is omitted.
func TestConnectionCheckAttributes(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{}`)
	for config, want := range map[string]bool{
		"": false, `,"include_tls_session":true,"metadata_context_namespaces":["mine","none"]`: true,
	} {
		f := MustCompile(t, NewNetworkFilterCompiler(e.deps), "authz", ParseJSON(t, &networkv3.ExtAuthz{},
			`{"stat_prefix":"tcp","transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"grpc"},"timeout":"60s"}`+config+`}`))
		if !f.(filter.SNIReader).ReadsServerName() {
			t.Error("ReadsServerName() = false, want true")
		}
		c := New("GET", "/").Conn
		c.ServerName = "shop.example"
		c.RemoteAddr = netip.AddrPort{}
		c.Metadata.SetString("mine", "key", "value")
		if f.Connect(c) != nil {
			t.Fatal("the check was denied, want it allowed")
		} else if len(c.PendingChecks) != 1 {
			t.Fatalf("got %d pending checks, want 1", len(c.PendingChecks))
		} else if c.PendingChecks[0].CallService(t.Context()) != nil {
			t.Fatal("the service denied the connection, want it allowed")
		}
		checks := e.requests()
		a := checks[len(checks)-1].GetAttributes()
		if got := a.GetDestination().GetService(); got != "shop.example" {
			t.Errorf(`%s: destination service = %q, want "shop.example"`, config, got)
		}
		if got := a.GetSource().GetAddress(); got != nil {
			t.Errorf("%s: source address = %v, want nil", config, got)
		}
		if got := a.GetDestination().GetAddress().GetSocketAddress().GetPortValue(); got != 80 {
			t.Errorf("%s: destination port = %d, want 80", config, got)
		}
		if sni := a.GetTlsSession().GetSni(); (sni == "shop.example") != want {
			t.Errorf("%s: SNI = %q, want shop.example included = %v", config, sni, want)
		}
		namespaces := a.GetMetadataContext().GetFilterMetadata()
		if (namespaces["mine"] != nil) != want {
			t.Errorf("%s: metadata = %v, want namespace mine included = %v", config, namespaces, want)
		}
		if len(namespaces) > 1 {
			t.Errorf("%s: metadata = %v, want at most one namespace", config, namespaces)
		}
	}
}

// TestConnectionOutcomesAndCounters verifies whether a connection passes and
// which counters change when the service allows, denies or fails, under each
// filter setting.
func TestConnectionOutcomesAndCounters(t *testing.T) {
	for _, c := range []struct {
		cluster, config, response string
		passes                    bool
		counted                   string
	}{
		{"grpc", ``, `{}`, true, "ok total"},
		{"grpc", ``, `{"status":{"code":7}}`, false, "cx_closed denied total"},
		{"grpc", ``, `{"status":{"code":13},"error_response":{}}`, false, "cx_closed error total"},
		{"closed", ``, ``, false, "cx_closed error total"},
		{"closed", `,"failure_mode_allow":true`, ``, true, "error failure_mode_allowed total"},
		{
			"grpc", `,"failure_mode_allow":true`, `{"status":{"code":13},"error_response":{}}`, true,
			"error failure_mode_allowed total",
		},
		{"grpc", `,"failure_mode_allow":true`, `{"status":{"code":7}}`, false, "cx_closed denied total"},
		{"grpc", `,"shadow_mode":true`, `{"status":{"code":7}}`, true, "denied total"},
		{"closed", `,"shadow_mode":true`, ``, true, "error total"},
	} {
		e := newTestEnv(t)
		e.setResponse(c.response)
		e.deps.Outages = &callout.OutageTracker{}
		f := MustCompile(t, NewNetworkFilterCompiler(e.deps), "authz", ParseJSON(t, &networkv3.ExtAuthz{},
			`{"stat_prefix":"tcp","transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"`+
				c.cluster+
				`"},"timeout":"60s"}`+c.config+`}`))
		conn := New("GET", "/").Conn
		f.Connect(conn)
		if passes := conn.PendingChecks[0].CallService(t.Context()) == nil; passes != c.passes {
			t.Errorf("%s%s %s: allowed = %t, want %v", c.cluster, c.config, c.response, passes, c.passes)
		}
		if strings.Contains(c.counted, "failure_mode_allowed") && len(e.deps.Outages.Problems()) != 1 {
			t.Errorf("%s%s %s: no problem is reported, want service_down", c.cluster, c.config, c.response)
		}
		var got []string
		for _, name := range []string{
			"cx_closed", "denied", "disabled", "error", "failure_mode_allowed", "ok", "total",
		} {
			if n, _ := e.stats.Lookup("ext_authz.tcp." + name); n == 1 {
				got = append(got, name)
			}
		}
		if s := strings.Join(got, " "); s != c.counted {
			t.Errorf("%s%s %s: counted %s, want %s", c.cluster, c.config, c.response, s, c.counted)
		}
	}
}

// TestMutationRules verifies which headers the service may set and remove. A
// forbidden mutation is skipped, or fails the request if disallow_is_error is
// set.
func TestMutationRules(t *testing.T) {
	for _, c := range []struct {
		rules, response string
		// want is the value of x-a in the forwarded request, or a marker if the
		// request does not pass.
		want string
	}{
		{`{}`, `"headers":[{"header":{"key":"x-a","value":"2"}}]`, "2"},
		{`{}`, `"headers_to_remove":["x-a"]`, ""},
		{`{"disallow_all":true}`, `"headers":[{"header":{"key":"x-a","value":"2"}}]`, "1"},
		{`{"disallow_all":true}`, `"headers_to_remove":["x-a"]`, "1"},
		{
			`{"disallow_all":true,"disallow_is_error":true}`,
			`"headers":[{"header":{"key":"x-a","value":"2"}}]`, "refused",
		},
		{`{"disallow_all":true,"disallow_is_error":true}`, `"headers_to_remove":["x-a"]`, "refused"},
		{
			`{"disallow_all":true,"allow_expression":{"regex":"x-."}}`,
			`"headers":[{"header":{"key":"x-a","value":"2"}}]`, "2",
		},
		{
			`{"disallow_all":true,"allow_expression":{"regex":"x"}}`,
			`"headers":[{"header":{"key":"x-a","value":"2"}}]`, "1",
		},
		{`{"disallow_expression":{"regex":"x-."}}`, `"headers":[{"header":{"key":"x-a","value":"2"}}]`, "1"},
	} {
		e := newTestEnv(t)
		e.setResponse(`{"ok_response":{` + c.response + `}}`)
		x := New("GET", "/", "x-a: 1")
		got := "refused"
		if e.grpcFilter("grpc", `,"decoder_header_mutation_rules":`+c.rules).Request(x) == filter.Continue {
			got, _ = x.Request.Get("x-a")
		}
		if got != c.want {
			t.Errorf("%s %s: result = %q, want %q", c.rules, c.response, got, c.want)
		}
	}
}

// TestClearRouteCacheAfterMutation verifies that a request is routed again if
// the authorization service changes a header and clear_route_cache is set. If
// clear_route_cache_headers is also set, the changed header must be in that
// list.
func TestClearRouteCacheAfterMutation(t *testing.T) {
	for config, want := range map[string]int{
		``: 0, `,"clear_route_cache":true`: 1, `,"clear_route_cache":true,"clear_route_cache_headers":["X-A"]`: 1,
		`,"clear_route_cache":true,"clear_route_cache_headers":["x-b"]`: 0,
	} {
		e := newTestEnv(t)
		e.setResponse(`{"ok_response":{"headers":[{"header":{"key":"x-a","value":"2"}}]}}`)
		x := New("GET", "/")
		if e.grpcFilter("grpc", config).Request(x) != filter.Continue {
			t.Fatalf("Request() replied %+v, want Continue", x.TakeReply())
		}
		if n := GetFakeCallbacks(x).ClearRouteCalls; n != want {
			t.Errorf("%s: ClearRouteCalls = %d, want %v", config, n, want)
		}
	}
}

func TestInvalidNetworkAndRouteConfigIsRejected(t *testing.T) {
	o := deps.Deps{Stats: newTestEnv(t).stats}
	for config, want := range map[string]string{
		`"bootstrap_metadata_labels_key":"labels"`: "bootstrap_metadata_labels_key: ",
		`"filter_enabled_metadata":{"filter":"f","path":[{"key":"k"}],"value":{"string_match":{"safe_regex":{"regex":"("}}}}`: "filter_enabled_metadata.",
	} {
		_, err := NewNetworkFilterCompiler(o).New("authz", ParseJSON(t, &networkv3.ExtAuthz{},
			`{"stat_prefix":"tcp","transport_api_version":"V3","grpc_service":{"envoy_grpc":{"cluster_name":"c"}},`+
				config+`}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v; want %q", config, err, want)
		}
	}
	for _, other := range []proto.Message{nil, &authzv3.ExtAuthz{}} {
		if _, err := NewNetworkFilterCompiler(o).New("authz", other); err == nil {
			t.Errorf("New() with a %T config succeeded, want an error", other)
		}
		if _, err := NewHTTPCompiler(o).NewPerRouteConfig(other); err == nil {
			t.Errorf("NewPerRouteConfig(%T) succeeded, want an error", other)
		}
	}
	if _, err := NewHTTPCompiler(o).NewPerRouteConfig(&authzv3.ExtAuthzPerRoute{}); err == nil {
		t.Error("NewPerRouteConfig() with an empty config succeeded, want an error")
	}
}
