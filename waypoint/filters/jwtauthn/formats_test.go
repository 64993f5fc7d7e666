package jwtauthn

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestQueryAndCookieExtraction verifies how tokens are found in query
// parameters and cookies, including when a name occurs more than once.
func TestQueryAndCookieExtraction(t *testing.T) {
	for _, c := range []struct {
		// want is the value, followed by "+" if another value differs. It is
		// empty if there is no token.
		path, cookie, want string
	}{
		{path: "/?t=a", want: "a"}, {path: "/?t=", want: "-"}, {path: "/?x&t=a&y", want: "a"},
		{path: "/?tt=a&T=b"}, {path: "/t=a"},
		{path: "/?t=a&t=b", want: "a+"}, {path: "/?%74=a%2Eb%2ec%zz%4", want: "a.b.c%zz%4"},
		{path: "/?t=%4A%4a%6F%6f%", want: "JJoo%"}, {path: "/?t=%g0%0g%:0%0:%/0%@0", want: "%g0%0g%:0%0:%/0%@0"},
		{cookie: "t=a", want: "a"}, {cookie: "x=1;  t = a ; y", want: "a"}, {cookie: `t="a"`, want: "a"},
		{cookie: `t=""`, want: "-"}, {cookie: `t="`, want: `"`}, {cookie: `t="a`, want: `"a`},
		{cookie: `t=a"`, want: `a"`},
		{cookie: "t"}, {cookie: "tt=a"}, {cookie: "t=a; t=b", want: "a+"}, {cookie: "t=a|t=b", want: "a+"},
		{cookie: "x=1|t=b", want: "b"},
		{cookie: "t=a; t=a", want: "a"}, {cookie: "t=a|t=a; t=b", want: "a+"},
		{path: "/?t=a&t=a", want: "a"}, {path: "/?t=a&t=a&t=b", want: "a+"},
	} {
		x := New("GET", c.path)
		if c.cookie != "" {
			x = New("GET", "/", "x: t=0", "cookie: "+strings.ReplaceAll(c.cookie, "|", "\x00"))
			x.Request.Fields.DelByName("cookie")
			for _, line := range strings.Split(c.cookie, "|") {
				x.Request.Fields.Append("cookie", line)
			}
		}
		value, more, ok := (&message.Head{Path: c.path}).QueryParam("t", message.PercentDecode)
		if c.cookie != "" {
			value, more, ok = x.Request.Cookie("t")
		}
		got := value
		if ok && got == "" {
			got = "-"
		}
		if more {
			got += "+"
		}
		if got != c.want || ok != (c.want != "") {
			t.Errorf("token extracted from %s%s = %q, %v, want %q", c.path, c.cookie, got, ok, c.want)
		}
	}
}

// TestOptionalTokenProviderSelection verifies that, if tokens are optional, a
// token is checked by the provider for its issuer, or else by a provider that
// accepts any issuer.
func TestOptionalTokenProviderSelection(t *testing.T) {
	w := newJWTFilterFixture(nil)
	keys, err := json.Marshal(w.JWKS(t, "ES256"))
	testutil.NoError(t, err)
	anybody := `{"payload_in_metadata":"any","local_jwks":{"inline_string":` + string(keys) + `}}`
	second := `{"issuer":"second","payload_in_metadata":"second","local_jwks":{"inline_string":` + string(keys) + `}}`
	mine, others, unknown := w.Sign(t, "RS256", `{"iss":"me"}`), w.Sign(t, "ES256", `{"iss":"you"}`),
		w.Sign(t, "RS256", `{"iss":"you"}`)
	for _, c := range []struct {
		providers, requires, token string
		want, by                   string // outcome, and the metadata key that is set
	}{
		{`"z":` + anybody, `{"allow_missing":{}}`, mine, "", "payload"},
		{`"z":` + anybody, `{"allow_missing":{}}`, others, "", "any"},
		{`"z":` + anybody, `{"allow_missing":{}}`, unknown, "401 " + jwtverify.StatusUnknownKey.String(), ""},
		// The first provider for any issuer is used.
		{
			`"a":` + anybody + `,"b":` + strings.Replace(w.providerJSON(t, ""), `"issuer":"me",`, "", 1),
			`{"allow_missing":{}}`, others, "", "any",
		},
		{`"z":` + second, `{"allow_missing":{}}`, others, "401 " + jwtverify.StatusUnknownIssuer.String(), ""},
		{`"z":` + second, `{"allow_missing_or_failed":{}}`, others, "", ""},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"allow_missing":{}},{"allow_missing":{}}]}}`,
			mine, "", "payload",
		},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"allow_missing":{}},{"allow_missing":{}}]}}`, others,
			"401 " + jwtverify.StatusUnknownIssuer.String(), "",
		},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"provider_name":"z"},{"allow_missing":{}}]}}`, "a.b.c",
			"401 " + jwtverify.StatusBadHeaderBase64.String(), "",
		},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"provider_name":"z"},{"allow_missing_or_failed":{}}]}}`,
			"a.b.c", "", "",
		},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"provider_name":"z"},{"allow_missing_or_failed":{}}]}}`,
			mine, "", "",
		},
	} {
		f := MustCompile(t, w.ConfigCompiler, "jwt", ParseJSON(t, &jwtv3.JwtAuthentication{},
			`{"providers":{"p":`+w.providerJSON(t, "")+`,`+c.providers+`},"rules":[{"match":{"prefix":"/"},"requires":`+
				c.requires+`}]}`))
		x := New("GET", "/", bearerHeader(c.token))
		got, by := runFilter(f, x), ""
		for _, key := range []string{"payload", "any", "second"} {
			if x.Metadata.Get(metadataNamespace, key) != nil {
				by += key
			}
		}
		if got != c.want || by != c.by {
			t.Errorf("%.30s %s: %q by %q, want %q by %q", c.providers, c.requires, got, by, c.want, c.by)
		}
	}
}

// TestValidTokenSetsMetadataAndClearsRoute verifies three effects of a valid
// JWT. The JWT's header section is stored in dynamic metadata. With
// clear_route_cache, the request is routed again if the filter added claims to
// its headers or metadata. Each use of the token increments a counter.
func TestValidTokenSetsMetadataAndClearsRoute(t *testing.T) {
	w := newJWTFilterFixture(nil)
	token := bearerHeader(w.Sign(t, "RS256", `{"iss":"me","aud":["http://shop.example/"],"scope":"  "}`))
	for fields, cleared := range map[string]int{
		`,"clear_route_cache":true`: 1, ``: 0,
		`,"clear_route_cache":true,"payload_in_metadata":""`:                                     0,
		`,"clear_route_cache":true,"payload_in_metadata":"","forward_payload_header":"x-claims"`: 1,
	} {
		provider := w.providerJSON(t,
			fields+`,"header_in_metadata":"header","audiences":["shop.example"],"normalize_payload_in_metadata":{"space_delimited_claims":["scope","none"]}`)
		if strings.Contains(fields, "payload_in_metadata") {
			provider = strings.Replace(provider, `"payload_in_metadata":"payload",`, "", 1)
		}
		f := w.buildFilter(t, provider, `,"stat_prefix":"mine_"`)
		for range 2 { // the second request uses the cache
			x := New("GET", "/", token)
			if got := runFilter(f, x); got != "" {
				t.Fatalf("reply to a valid token = %q, want none", got)
			}
			got := x.Metadata.Get(metadataNamespace, "header").GetStructValue().GetFields()["alg"].GetStringValue()
			if got != "RS256" {
				t.Errorf("alg in the header metadata = %q, want RS256", got)
			}
			if n := GetFakeCallbacks(x).ClearRouteCalls; n != cleared {
				t.Errorf("%s: ClearRouteCalls = %d, want %v", fields, n, cleared)
			}
			p := x.Metadata.Get(metadataNamespace, "payload")
			if p != nil && p.GetStructValue().GetFields()["scope"].GetStringValue() != "  " {
				t.Errorf("payload metadata = %v, want the blank scope unchanged", p)
			}
		}
	}
	for name, want := range map[string]uint64{"allowed": 8, "jwt_cache_hit": 4, "jwt_cache_miss": 4, "denied": 0} {
		if got, _ := w.stats.Lookup("http.jwt_authn.mine_" + name); got != want {
			t.Errorf("counter %s = %d, want %v", name, got, want)
		}
	}
}

// TestWWWAuthenticateChallenge verifies that the challenge names the URL that
// the client requested before any rewrite, and that strip_failure_response
// omits the response body.
func TestWWWAuthenticateChallenge(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t, ""), "")
	for _, c := range []struct {
		path, headers, want string
	}{
		{"/a?b", "", `Bearer realm="http://shop.example/a?b"`},
		{`/a"b\c`, "", `Bearer realm="http://shop.example/a%22b%5Cc"`},
		{"/new", "x-envoy-original-path: /old", `Bearer realm="http://shop.example/old"`},
		{"/" + strings.Repeat("a", 300), "", `Bearer realm="http://shop.example/` + strings.Repeat("a", 255) + `"`},
		{"/", bearerHeader("x"), `Bearer realm="http://shop.example/", error="invalid_token"`},
	} {
		x := New("GET", c.path, "x-forwarded-proto: http")
		if name, value, ok := strings.Cut(c.headers, ": "); ok {
			x.Request.Fields.Append(name, value)
		}
		if f.Request(x) != filter.Stop {
			t.Fatalf("Request(%v) did not return Stop", c.path)
		}
		if got := x.TakeReply().Headers; fmt.Sprint(got) != fmt.Sprint([]string{"www-authenticate", c.want}) {
			t.Errorf("reply headers = %q, want %q", got, c.want)
		}
	}
	silent := w.buildFilter(t, w.providerJSON(t, ""), `,"strip_failure_response":true`)
	x := New("GET", "/")
	if got := runFilter(silent, x); got != "401 " {
		t.Errorf("reply = %q, want 401 without a body", got)
	}
	route, err := w.NewPerRouteConfig(ParseJSON(t, &jwtv3.PerRouteConfig{}, `{"requirement_name":"none"}`))
	testutil.NoError(t, err)
	x = New("GET", "/")
	SetPerRouteConfig(x, route)
	if got := runFilter(silent, x); got != "403 " {
		t.Errorf("reply = %q, want 403 without a body", got)
	}
}
