package extauthz

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestCheckResponseIsApplied verifies the effect of the service's response on
// the request and on the upstream response, which has the header x-pod=1.
func TestCheckResponseIsApplied(t *testing.T) {
	const (
		strict, reroute = `,"validate_mutations":true`, `,"clear_route_cache":true`
		passes          = "passes GET /?b=2 shop.example x-a=1, and back "
		invalid         = `answers 500 ext_authz_invalid, GRPC 0: UAEX ""`
		badHeader       = `"headers":[{"header":{"key":"x:","value":"a"}}]`
	)
	back := func(name, how string) string {
		return `{"ok_response":{"response_headers_to_add":[{"header":{"key":"` + name + `","value":"2"},` + how + `}]}}`
	}
	query := func(key, value string) string {
		return `{"ok_response":{"query_parameters_to_set":[{"key":"` + key + `","value":"` + value + `"}]}}`
	}
	e := newTestEnv(t)
	for _, c := range []struct{ config, response, want string }{
		{"", back("x-pod", `"append_action":"APPEND_IF_EXISTS_OR_ADD"`), passes + "x-pod=1 x-pod=2"},
		{"", back("x-pod", `"append_action":"ADD_IF_ABSENT"`), passes + "x-pod=1"},
		{"", back("x-new", `"append_action":"ADD_IF_ABSENT"`), passes + "x-pod=1 x-new=2"},
		{"", back("x-pod", `"append_action":"OVERWRITE_IF_EXISTS"`), passes + "x-pod=2"},
		{"", back("x-new", `"append_action":"OVERWRITE_IF_EXISTS"`), passes + "x-pod=1"},
		{"", back("x-pod", `"append_action":"OVERWRITE_IF_EXISTS_OR_ADD"`), passes + "x-pod=2"},
		{"", back("x-pod", `"append_action":-1`), passes + "x-pod=1"},
		{"", back("x-pod", `"append":false`), passes + "x-pod=2"},
		// append takes precedence.
		{"", back("x-pod", `"append":true,"append_action":"OVERWRITE_IF_EXISTS"`), passes + "x-pod=1 x-pod=2"},
		{"", back("x:", `"append":true`), passes + "x-pod=1"},
		{"", back("content-length", `"append":true`), passes + "x-pod=1"},

		{reroute, `{}`, passes + "x-pod=1"},
		{
			reroute, `{"ok_response":{"headers_to_remove":["x-a"]}}`,
			"passes GET /?b=2 shop.example, and back x-pod=1, by another route",
		},
		{
			reroute, `{"ok_response":{"query_parameters_to_remove":["b"]}}`,
			"passes GET / shop.example x-a=1, and back x-pod=1, by another route",
		},
		{
			"", `{"ok_response":{"query_parameters_to_set":[{"key":"a","value":"1"}],"query_parameters_to_remove":["b"]}}`, "passes GET /?a=1 shop.example x-a=1, and back x-pod=1",
		},
		{"", query("a&", "1"), invalid},
		{"", query("a", "1#"), invalid},
		{strict, query("a", "1"), "passes GET /?a=1&b=2 shop.example x-a=1, and back x-pod=1"},
		{strict, query("%20", "1"), invalid},
		{strict, query("a", "%20"), invalid},

		{
			"", `{"status":{"code":7},"denied_response":{` + badHeader + `}}`,
			`answers 403 ext_authz_denied, GRPC 0: UAEX ""`,
		},
		{
			"", `{"status":{"code":7},"error_response":{` + badHeader + `}}`,
			`answers 403 ext_authz_error, GRPC 0: UAEX ""`,
		},
		{strict, `{"status":{"code":7},"error_response":{` + badHeader + `}}`, invalid},
		{
			"", `{"status":{"code":7},"denied_response":{"status":{"code":199}}}`,
			`answers 403 ext_authz_denied, GRPC 0: UAEX ""`,
		},
		{
			"", `{"status":{"code":7},"denied_response":{"status":{"code":599}}}`,
			`answers 599 ext_authz_denied, GRPC 0: UAEX ""`,
		},
		{
			"", `{"status":{"code":7},"denied_response":{"status":{"code":600}}}`,
			`answers 403 ext_authz_denied, GRPC 0: UAEX ""`,
		},
		{
			`,"max_denied_response_body_bytes":1`, `{"status":{"code":7},"denied_response":{"body":"no"}}`,
			`answers 403 ext_authz_denied, GRPC 0: UAEX "n"`,
		},
		{
			`,"max_denied_response_body_bytes":9`, `{"status":{"code":7},"denied_response":{"body":"no"}}`,
			`answers 403 ext_authz_denied, GRPC 0: UAEX "no"`,
		},
		{`,"failure_mode_allow":true`, `{"status":{"code":7},"error_response":{}}`, passes + "x-pod=1"},
	} {
		e.setResponse(c.response)
		if got := runFilterAndFormatResult(e.grpcFilter("grpc", c.config), New("GET", "/?b=2", "x-a: 1")); got != c.want {
			t.Errorf("%s%s: result = %s\nwant %s", c.response, c.config, got, c.want)
		}
	}
}

// TestAllowedQueryCharacters verifies which characters a service may put in a
// query, with and without validate_mutations.
func TestAllowedQueryCharacters(t *testing.T) {
	var plain, strict strings.Builder
	for i := range 256 {
		s := string([]byte{byte(i)})
		if isQuerySafe(s) && isQuerySafe("a"+s) {
			plain.WriteString(s)
		}
		if needsNoURLEncoding(s) && needsNoURLEncoding("a"+s) {
			strict.WriteString(s)
		}
		if isQuerySafe(s) != isQuerySafe("a"+s) || needsNoURLEncoding(s) != needsNoURLEncoding("a"+s) {
			t.Errorf("the result for %q depends on its position, want the same result", s)
		}
	}
	want := `!"$%'()*+,-./0123456789:;<=>?@ABCDEFGHIJKLMNOPQRSTUVWXYZ[\]^_` +
		"`abcdefghijklmnopqrstuvwxyz{|}~"
	if plain.String() != want {
		t.Errorf("safe query characters = %q, want %q", plain.String(), want)
	}
	if want := "*-.0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz"; strict.String() != want {
		t.Errorf("validated: %q, want %q", strict.String(), want)
	}
}

// TestFailureReasonNamesInvalidMutation verifies that the failure reason for an
// invalid response names the offending mutation.
func TestFailureReasonNamesInvalidMutation(t *testing.T) {
	e := newTestEnv(t)
	const forbidden = `,"decoder_header_mutation_rules":{"disallow_all":true,"disallow_is_error":true}`
	for _, c := range []struct{ config, response, want string }{
		{``, `"query_parameters_to_set":[{"key":"a","value":"b c"}]`, `query parameter "a" is not URL-encoded`},
		{
			`,"validate_mutations":true`, `"query_parameters_to_set":[{"key":"a","value":"b/c"}]`,
			`query parameter "a" contains reserved characters`,
		},
		{forbidden, `"headers":[{"header":{"key":"x-a","value":"1"}}]`, `not allowed to set header "x-a"`},
		{forbidden, `"headers_to_remove":["x-a"]`, `not allowed to remove header "x-a"`},
	} {
		e.setResponse(`{"ok_response":{` + c.response + `}}`)
		x := New("GET", "/")
		e.grpcFilter("grpc", c.config).Request(x)
		r := x.TakeReply()
		if r.Cause != failures.AuthorizationService ||
			r.Reason != "invalid response from the authorization service: "+c.want {
			t.Errorf("%s: cause, reason = %v, %s, want AuthorizationService, invalid response: %v",
				c.response, r.Cause, r.Reason, c.want)
		}
	}
}

// TestDecisionIsRecorded verifies how an ext_authz decision appears in the
// request's telemetry. The decision is attributed to the CUSTOM policy that
// triggered the check, or to the filter's name if there is no such policy. A
// denial always includes its reason. An allowed request includes a reason only
// if telemetry is configured to report reasons.
func TestDecisionIsRecorded(t *testing.T) {
	const (
		mark   = "istio-ext-authz-opa-ns[shop]-policy[ask]-rule[0]"
		marked = `,"filter_enabled_metadata":{"filter":"rbac","path":[{"key":"policy"}],"value":{"string_match":{"prefix":"istio-ext-authz"}}}`
		no     = `{"status":{"code":7}}`
		broken = `{"status":{"code":7},"error_response":{}}`
		by     = "CUSTOM policy authz matches: "
	)
	e := newTestEnv(t)
	for _, c := range []struct {
		config, response string
		wanted           telemetry.Details
		want             string // "" if no decision is recorded
	}{
		{``, `{}`, 0, "authz allowed: "},
		{``, `{}`, telemetry.WantReasons, "authz allowed: " + by + "allowed by the authorization service"},
		{``, no, 0, "authz denied: " + by + "denied by the authorization service with status 403"},
		{``, broken, 0, "authz denied: " + by + "the authorization service failed: it returned an error response"},
		{
			`,"failure_mode_allow":true`, broken, telemetry.WantReasons,
			"authz allowed: " + by +
				"the authorization service failed, and failure_mode_allow is set: it returned an error response",
		},
		{marked, `{}`, 0, "shop/ask allowed: "},
		{
			marked, no, 0,
			"shop/ask denied: CUSTOM policy shop/ask rules[0] matches: denied by the authorization service " +
				"with status 403",
		},
		{marked + `,"shadow_mode":true`, no, 0, ""},
	} {
		e.setResponse(c.response)
		x := New("GET", "/")
		x.Record.Wanted = c.wanted
		x.Metadata.SetString("rbac", "policy", mark)
		e.grpcFilter("grpc", c.config).Request(x)
		got := ""
		if a := &x.Record.Authz; a.Verdict != nil {
			got = a.Policy + " " + a.Result() + ": " + a.Detail
		}
		if got != c.want {
			t.Errorf("%s%s: recorded %q, want %q", c.response, c.config, got, c.want)
		}
		if denial := x.Record.Authz.DryRun; denial != nil {
			t.Errorf("%s%s: recorded the would-be denial %+v, which no policy edit would remove", c.response, c.config, denial)
		}
	}
}

// TestPolicyLatencyIsMeasuredOnlyIfNeeded verifies that the time spent on
// policies is measured only if telemetry needs it, and that the measurement
// starts at the first policy filter.
func TestPolicyLatencyIsMeasuredOnlyIfNeeded(t *testing.T) {
	e := newTestEnv(t)
	e.setResponse(`{}`)
	f, x := e.grpcFilter("grpc", ""), New("GET", "/")
	x.Record.Start = time.Now().Add(-time.Second)
	f.Request(x)
	if x.Record.Timing.PolicyStart != 0 || x.Record.Timing.PolicyEnd != 0 {
		t.Error("policy time was measured without a consumer, want zero times")
	}
	earlier := telemetry.At(time.Millisecond)
	x.Record.Wanted = telemetry.WantPolicyTime
	x.Record.Timing.PolicyStart = earlier
	f.Request(x)
	if x.Record.Timing.PolicyStart != earlier || x.Record.Timing.PolicyEnd <= earlier {
		t.Errorf("policy time = %v to %v, want the start %v and a later end",
			x.Record.Timing.PolicyStart, x.Record.Timing.PolicyEnd, earlier)
	}
}

// TestDurationMetadataIsSetOnlyOnAllow verifies that ext_authz_duration is set
// only if the request is allowed and the service has returned metadata.
func TestDurationMetadataIsSetOnlyOnAllow(t *testing.T) {
	e := newTestEnv(t)
	for response, want := range map[string]bool{
		`{"dynamic_metadata":{"a":"b"}}`:                     true,
		`{"dynamic_metadata":{"a":"b"},"status":{"code":7}}`: false, `{}`: false,
	} {
		e.setResponse(response)
		x := New("GET", "/")
		e.grpcFilter("grpc", "").Request(x)
		if got := x.Metadata.Get(metadataNamespace, "ext_authz_duration"); (got != nil) != want {
			t.Errorf("%s: ext_authz_duration = %v, want set = %v", response, got, want)
		}
	}
}

// TestPerClusterCounters verifies that counter names include the filter's
// stat_prefix, and that all counters except the shadow counters also exist for
// the route's cluster.
func TestPerClusterCounters(t *testing.T) {
	for _, c := range []struct{ cluster, config, response, want string }{
		{"", ``, `{}`, "http.ext_authz.ok"},
		{"pod", `,"stat_prefix":"opa"`, `{}`, "cluster.pod.ext_authz.opa.ok http.ext_authz.opa.ok"},
		{
			"pod", `,"shadow_mode":true`, `{"status":{"code":7}}`,
			"cluster.pod.ext_authz.denied http.ext_authz.denied http.ext_authz.shadow_denied",
		},
		{
			"pod", `,"shadow_mode":true`, `{"status":{"code":7},"error_response":{}}`,
			"cluster.pod.ext_authz.error http.ext_authz.error http.ext_authz.shadow_error",
		},
	} {
		e := newTestEnv(t)
		e.setResponse(c.response)
		x := New("GET", "/")
		GetFakeCallbacks(x).Cluster = c.cluster
		e.grpcFilter("grpc", c.config).Request(x)
		if got := e.listCountersEqualToOne(); got != c.want {
			t.Errorf("%s%s: counted %s, want %s", c.response, c.config, got, c.want)
		}
	}
}

// listCountersEqualToOne returns the names of the counters whose value is 1,
// separated by spaces.
func (e *testEnv) listCountersEqualToOne() string {
	e.t.Helper()
	var all strings.Builder
	testutil.NoError(e.t, e.stats.WriteText(&all, nil))
	var names []string
	for line := range strings.Lines(all.String()) {
		if name, ok := strings.CutSuffix(line, ": 1\n"); ok {
			names = append(names, name)
		}
	}
	return strings.Join(names, " ")
}

// TestRequestBodyLimit verifies how much of a body is sent to the service. The
// filter does not wait for the body of an upgrade or a CONNECT request.
func TestRequestBodyLimit(t *testing.T) {
	const whole, part = `{"max_request_bytes":3}`, `{"max_request_bytes":1,"allow_partial_message":true}`
	e := newTestEnv(t)
	e.setResponse(`{}`)
	for _, c := range []struct {
		settings, method, upgrade, length, body string
		want                                    string // "body size partial", or "too long"
	}{
		{whole, "POST", "", "3", "abc", "abc 0 false"},
		{whole, "POST", "", "", "abc", "abc 0 false"},
		{whole, "POST", "", "", "abcd", "too long"},
		{whole, "POST", "", "4", "a", "too long"}, // rejected without waiting for the rest
		{part, "POST", "", "4", "abcd", "a 4 true"},
		{part, "POST", "", "1", "a", "a 0 false"},
		{whole, "GET", "websocket", "", "abcd", " 0 "},
		{whole, http.MethodConnect, "", "", "abcd", " 0 "},
	} {
		x := New(c.method, "/")
		if c.length != "" {
			x.Request.Fields.Append("content-length", c.length)
		}
		x.Request.Upgrade = c.upgrade
		GetFakeCallbacks(x).Body = []byte(c.body)
		got := "too long"
		if e.grpcFilter("grpc", `,"with_request_body":`+c.settings).Request(x) == filter.Continue {
			checks := e.requests()
			h := checks[len(checks)-1].GetAttributes().GetRequest().GetHttp()
			got = fmt.Sprint(h.GetBody(), " ", h.GetSize(), " ", h.GetHeaders()[partialBodyHeader])
		} else {
			r := x.TakeReply()
			if want := http.StatusRequestEntityTooLarge; r.Status != want {
				t.Errorf("%+v: status = %d, want %d", c, r.Status, want)
			}
			if want := failures.AuthorizationLimit; r.Cause != want {
				t.Errorf("%+v: cause = %v, want %v", c, r.Cause, want)
			}
			if r.Reason != "3" {
				t.Errorf(`%+v: reason = %q, want "3"`, c, r.Reason)
			}
		}
		if got != c.want {
			t.Errorf("%+v: checked body = %q, want %q", c, got, c.want)
		}
	}
}
