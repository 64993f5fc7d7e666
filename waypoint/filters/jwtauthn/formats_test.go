package jwtauthn

import (
	"crypto"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// certificateJSON returns a self-signed PEM certificate for the key of alg,
// encoded as a JSON string.
func (i testIssuer) certificateJSON(t *testing.T, alg string) string {
	t.Helper()
	text, err := json.Marshal(string(testpki.SelfSignedWithKey(x509.Certificate{}, i[alg].(crypto.Signer)).PEM()))
	testutil.NoError(t, err)
	return string(text)
}

// TestPublishedJWKSFormatsAreAccepted verifies the formats in which issuers
// publish their keys. An unsupported key is skipped if the set also has a valid
// key.
func TestPublishedJWKSFormatsAreAccepted(t *testing.T) {
	i := sharedTestIssuer()
	good := strings.TrimSuffix(strings.TrimPrefix(i.jwksJSON(t, "RS256"), `{"keys":[`), `]}`)
	for _, c := range []struct {
		text string
		keys int
		err  string
	}{
		{text: `{"keys":[` + good + `]}`, keys: 1},
		{text: `{"keys":[{"crv":null,"x":null,"x5c":null,` + good[1:] + `]}`, keys: 1},
		{text: `{"keys":[{"kty":"oct","k":"c2VjcmV0","crv":null,"kid":null,"alg":null}]}`, keys: 1},
		{text: `{"keys":[{},` + good + `,{"kty":"RSA"}]}`, keys: 1},
		{text: `{"a":` + i.certificateJSON(t, "RS256") + `,"b":` + i.certificateJSON(t, "RS256") + `}`, keys: 2},
		{text: `{"a":` + i.certificateJSON(t, "ES256") + `}`, err: `certificate "a" has no RSA key`},
		{text: `{"a":` + i.certificateJSON(t, "RS256") + `,"b":"x"}`, err: "field [keys] is missing"},
		{text: `{"":` + i.certificateJSON(t, "RS256") + `}`, err: "field [keys] is missing"},
		{text: `{"a":"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"}`, err: `certificate "a": x509`},
		{text: `{"a":"-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n"}`, err: "field [keys] is missing"},
		{text: `{}`, err: "field [keys] is missing"},
		{text: `[]`, err: "not a JSON object"},
		{text: `{"keys":{}}`, err: "[keys] is not an array"},
		{text: `{"keys":[]}`, err: "no valid key"},
		{text: `{"keys":[{"kid":"a"}]}`, err: "keys[0]: kty is missing"},
		{text: `{"keys":[{"kty":"EC","crv":1}]}`, err: "keys[0]: crv is not a string"},
		{text: `{"keys":[{"kty":"RSA","n":"!","e":"AQAB"}]}`, err: "keys[0]: "},
		{text: `{"keys":[{"kty":"oct"}]}`, err: "keys[0]: "},
		{
			text: `{"keys":[{"kty":"RSA","alg":"ES256"}]}`,
			err:  `keys[0]: algorithm "ES256" does not match key type "RSA"`,
		},
		{
			text: `{"keys":[{"kty":"EC","alg":"ES384","crv":"P-256"}]}`,
			err:  `keys[0]: algorithm "ES384" does not match key type "EC" and curve "P-256"`,
		},
	} {
		set, err := parseJWKS([]byte(c.text))
		if err != nil || c.err != "" {
			if err == nil || !strings.Contains(err.Error(), c.err) || c.err == "" {
				t.Errorf("parseJWKS(%.60s) error = %v, want %s", c.text, err, c.err)
			}
			continue
		}
		if len(set.keys) != c.keys {
			t.Errorf("parseJWKS(%.60s) = %d keys, want %v", c.text, len(set.keys), c.keys)
		}
	}
	// A certificate's key verifies the tokens that have its ID as their kid.
	w := newJWTFilterFixture(nil)
	keys, err := json.Marshal(`{"a":` + i.certificateJSON(t, "RS256") + `}`)
	testutil.NoError(t, err)
	f := w.buildFilter(t, `{"issuer":"me","local_jwks":{"inline_string":`+string(keys)+`}}`, "")
	for id, want := range map[string]string{"a": "", "b": "401 " + statusUnknownKey.String()} {
		got := runFilter(f, New("GET", "/", bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`, "kid", id))))
		if got != want {
			t.Errorf("key %s: reply = %q, want %q", id, got, want)
		}
	}
}

// TestTokenSegmentBase64Decoding verifies which base64url encodings are
// accepted for the segments of a token.
func TestTokenSegmentBase64Decoding(t *testing.T) {
	for text, want := range map[string]string{
		"": "", "YQ": "a", "YQ==": "a", "YWI=": "ab", "YWJj": "abc", "Y Q\n==": "a", "_-8": "\xff\xef",
		"YQ=": "none", "YWJjZA====": "none", "YWJj====": "none", "YQ===": "none", "/+8": "none",
		"Y": "none", "YQ=a": "none",
	} {
		got, ok := decodeTokenSegment(text)
		if ok != (want != "none") || (ok && string(got) != want) {
			t.Errorf("decodeTokenSegment(%q) = %q, %t, want %q", text, got, ok, want)
		}
	}
}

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
	keys, err := json.Marshal(w.jwksJSON(t, "ES256"))
	testutil.NoError(t, err)
	anybody := `{"payload_in_metadata":"any","local_jwks":{"inline_string":` + string(keys) + `}}`
	second := `{"issuer":"second","payload_in_metadata":"second","local_jwks":{"inline_string":` + string(keys) + `}}`
	mine, others, unknown := w.sign(t, "RS256", `{"iss":"me"}`), w.sign(t, "ES256", `{"iss":"you"}`),
		w.sign(t, "RS256", `{"iss":"you"}`)
	for _, c := range []struct {
		providers, requires, token string
		want, by                   string // outcome, and the metadata key that is set
	}{
		{`"z":` + anybody, `{"allow_missing":{}}`, mine, "", "payload"},
		{`"z":` + anybody, `{"allow_missing":{}}`, others, "", "any"},
		{`"z":` + anybody, `{"allow_missing":{}}`, unknown, "401 " + statusUnknownKey.String(), ""},
		// The first provider for any issuer is used.
		{
			`"a":` + anybody + `,"b":` + strings.Replace(w.providerJSON(t, ""), `"issuer":"me",`, "", 1),
			`{"allow_missing":{}}`, others, "", "any",
		},
		{`"z":` + second, `{"allow_missing":{}}`, others, "401 " + statusUnknownIssuer.String(), ""},
		{`"z":` + second, `{"allow_missing_or_failed":{}}`, others, "", ""},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"allow_missing":{}},{"allow_missing":{}}]}}`,
			mine, "", "payload",
		},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"allow_missing":{}},{"allow_missing":{}}]}}`, others,
			"401 " + statusUnknownIssuer.String(), "",
		},
		{
			`"z":` + second, `{"requires_any":{"requirements":[{"provider_name":"z"},{"allow_missing":{}}]}}`, "a.b.c",
			"401 " + statusBadHeaderBase64.String(), "",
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
	token := bearerHeader(w.sign(t, "RS256", `{"iss":"me","aud":["http://shop.example/"],"scope":"  "}`))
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
