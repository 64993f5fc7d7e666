package jwtauthn

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	"github.com/go-jose/go-jose/v4"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestIstiodConfigAllowsMissingOrValidToken verifies the configuration that
// istiod generates for a RequestAuthentication. A request without a token
// passes, a valid token identifies the user, and an invalid token is rejected.
func TestIstiodConfigAllowsMissingOrValidToken(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t,
		`,"normalize_payload_in_metadata":{"space_delimited_claims":["scope"]},"clear_route_cache":true,
		"claim_to_headers":[{"header_name":"X-Sub","claim_name":"sub"},{"header_name":"x-plan","claim_name":"account.plan"}]`),
		`,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)

	x := New("GET", "/", "x-sub: forged")
	if got := runFilter(f, x); got != "" {
		t.Errorf("reply without a token = %q, want none", got)
	}
	if _, ok := x.Request.Get("x-sub"); ok {
		t.Error("the client's x-sub header was forwarded, want it removed")
	}

	x = New("GET", "/",
		bearerHeader(w.Sign(t, "RS256", `{"iss":"me","sub":"joe","scope":"read write","account":{"plan":"gold"}}`)))
	if got := runFilter(f, x); got != "" {
		t.Fatalf("reply to a valid token = %q, want none", got)
	}
	if got := x.Metadata.Get(metadataNamespace, "payload", "sub").GetStringValue(); got != "joe" {
		t.Errorf(`sub in the metadata = %q, want "joe"`, got)
	}
	got := x.Metadata.Get(metadataNamespace, "payload", "scope").GetListValue().GetValues()
	if len(got) != 2 || got[1].GetStringValue() != "write" {
		t.Errorf(`scope in the metadata = %v, want two scopes, the second "write"`, got)
	}
	for name, want := range map[string]string{"x-sub": "joe", "x-plan": "gold", "authorization": ""} {
		if got, _ := x.Request.Get(name); got != want {
			t.Errorf("the endpoint sees %s: %q, want %q", name, got, want)
		}
	}
	if GetFakeCallbacks(x).ClearRouteCalls != 1 {
		t.Errorf("ClearRouteCalls = %v, want 1 so that routes can match claims", GetFakeCallbacks(x).ClearRouteCalls)
	}

	x = New("GET", "/a?b", bearerHeader(w.Sign(t, "RS256", `{"iss":"me","exp":1600000000}`)), "x-forwarded-proto: http")
	if f.Request(x) != filter.Stop {
		t.Fatal("Request() with an expired token did not return Stop")
	}
	r := x.TakeReply()
	if got := fmt.Sprint(r.Status, r.Body, r.Details,
		r.Headers); got != `401Jwt is expiredjwt_authn_access_denied{Jwt_is_expired}`+
		`[www-authenticate Bearer realm="http://shop.example/a?b", error="invalid_token"]` {
		t.Errorf(`reply = %q, want 401 "Jwt is expired" with an invalid_token challenge`, got)
	}
}

func TestEveryAlgorithmVerifiesSignatures(t *testing.T) {
	w := newJWTFilterFixture(nil)
	for alg := range w.Issuer {
		keys, _ := json.Marshal(w.JWKS(t, alg))
		f := w.buildFilter(t, `{"issuer":"me","local_jwks":{"inline_string":`+string(keys)+`}}`, "")
		good := w.Sign(t, alg, `{"iss":"me"}`)
		if got := runFilter(f, New("GET", "/", bearerHeader(good))); got != "" {
			t.Errorf("valid %s token: reply = %s, want none", alg, got)
		}
		for at := range 3 { // flip one bit in each segment
			parts := strings.Split(good, ".")
			b, _ := base64.RawURLEncoding.DecodeString(parts[at])
			b[len(b)/2] ^= 1
			parts[at] = base64.RawURLEncoding.EncodeToString(b)
			if runFilter(f, New("GET", "/", bearerHeader(strings.Join(parts, ".")))) == "" {
				t.Errorf("%s: a token with section %d changed was accepted, want it rejected", alg, at)
			}
		}
	}
}

// TestAlgorithmConfusionIsRejected verifies that a public key cannot be used as
// an HMAC secret, and that unsigned tokens are rejected.
func TestAlgorithmConfusionIsRejected(t *testing.T) {
	w := newJWTFilterFixture(nil)
	var plain map[string][]map[string]any
	testutil.NoError(t, json.Unmarshal([]byte(w.JWKS(t, "RS256", "ES256", "EdDSA")), &plain))
	for _, k := range plain["keys"] {
		delete(k, "alg") // so that only the key type restricts the key
		delete(k, "kid")
	}
	public, _ := json.Marshal(plain)
	keys, _ := json.Marshal(string(public))
	f := w.buildFilter(t, `{"issuer":"me","local_jwks":{"inline_string":`+string(keys)+`}}`, "")
	if got := runFilter(f, New("GET", "/", bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`)))); got != "" {
		t.Fatalf("reply to a valid token = %q, want none", got)
	}
	secrets := [][]byte{public}
	for _, k := range plain["keys"] {
		for _, name := range []string{"n", "x"} {
			if s, ok := k[name].(string); ok {
				b, _ := base64.RawURLEncoding.DecodeString(s)
				secrets = append(secrets, b, []byte(s))
			}
		}
	}
	for i, secret := range secrets {
		forged := testissuer.SignWith(t, jose.SigningKey{Algorithm: jose.HS256, Key: secret}, `{"iss":"me"}`, nil)
		if got := runFilter(f, New("GET", "/", bearerHeader(forged))); got != "401 Jwt verification fails" {
			t.Errorf(`secret %d: reply = %q, want "401 Jwt verification fails"`, i, got)
		}
	}
	encode := base64.RawURLEncoding.EncodeToString
	for _, alg := range []string{"none", "None", "NONE", "", "rs256"} {
		unsigned := encode([]byte(`{"alg":"`+alg+`"}`)) + "." + encode([]byte(`{"iss":"me"}`)) + "."
		for _, signature := range []string{"", "AA"} {
			got := runFilter(f, New("GET", "/", bearerHeader(unsigned+signature)))
			if !strings.HasPrefix(got, "401 Jwt ") {
				t.Errorf("algorithm %q: reply = %q, want 401", alg, got)
			}
		}
	}
}

// TestInvalidTokensAreRejected verifies the response to malformed tokens and to
// tokens that the provider does not accept.
func TestInvalidTokensAreRejected(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t,
		`,"audiences":["shop","https://api.example/"],"subjects":{"prefix":"j"},"max_lifetime":"3600s"`), "")
	soon, encode := unixTimeAfter(time.Minute), base64.RawURLEncoding.EncodeToString
	raw := func(header, payload string) string {
		return encode([]byte(header)) + "." + encode([]byte(payload)) + ".AA"
	}
	good := `{"iss":"me","aud":"shop","sub":"joe","exp":` + soon
	for _, c := range []struct{ token, want string }{
		{w.Sign(t, "RS256", good+`}`), ""},
		{w.Sign(t, "RS256", `{"iss":"me","aud":["x","api.example"],"sub":"joe","exp":`+soon+`}`), ""},
		{
			w.Sign(t, "RS256", `{"iss":"me","aud":"x","sub":"joe","exp":`+soon+`}`),
			"403 Audiences in Jwt are not allowed",
		},
		{w.Sign(t, "RS256", `{"iss":"me","aud":"shop","sub":"ann","exp":`+soon+`}`), "401 Jwt verification fails"},
		{w.Sign(t, "RS256", `{"iss":"me","aud":"shop","sub":"joe"}`), "401 Jwt verification fails"},
		{
			w.Sign(t, "RS256", `{"iss":"me","aud":"shop","sub":"joe","exp":`+unixTimeAfter(2*time.Hour)+`}`),
			"401 Jwt verification fails",
		},
		{w.Sign(t, "RS256", good+`,"nbf":`+unixTimeAfter(time.Hour)+`}`), "401 Jwt not yet valid"},
		// Within the default clock skew.
		{w.Sign(t, "RS256", good+`,"nbf":`+unixTimeAfter(30*time.Second)+`}`), ""},
		{w.Sign(t, "RS256", `{"iss":"me","aud":"shop","sub":"joe","exp":`+unixTimeAfter(-30*time.Second)+`}`), ""},
		{
			w.Sign(t, "RS256", `{"iss":"me","aud":"shop","sub":"joe","exp":`+unixTimeAfter(-90*time.Second)+`}`),
			"401 Jwt is expired",
		},
		{w.Sign(t, "RS256", `{"iss":"me","aud":"shop","sub":"joe","exp":0}`), "401 Jwt is expired"},
		{w.Sign(t, "RS256", `{"iss":"you"}`), "401 Jwt issuer is not configured"},
		{w.Sign(t, "ES256", good+`}`), "401 Jwks doesn't have key to match kid or alg from Jwt"},
		{w.Sign(t, "RS256", good+`}`, "crit", "x"), "401 Jwt verification fails"},
		{w.Sign(t, "RS256", good+`,"sub":"joe"}`), "401 Jwt payload is an invalid JSON"},
		{
			w.Sign(t, "RS256", good+`,"x":`+strings.Repeat("[", 100)+strings.Repeat("]", 100)+`}`),
			"401 Jwt payload is an invalid JSON",
		},
		{w.Sign(t, "RS256", good+`,"x":`+strings.Repeat("[", 99)+strings.Repeat("]", 99)+`}`), ""},
		{"a.b", "401 Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections"},
		{"a.b.c.d", "401 Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections"},
		{"a.b.c", "401 Jwt header is an invalid Base64url encoded"},
		{raw(`[]`, ``), "401 Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections"},
		{raw(`[]`, `{}`), "401 Jwt header is an invalid JSON"},
		{raw(`{}`, `{}`), "401 Jwt header [alg] field is required and must be a string"},
		{raw(`{"alg":"HS1"}`, `{}`), "401 Jwt header [alg] is not supported"},
		{raw(`{"alg":"RS256","kid":1}`, `{}`), "401 Jwt header [kid] field is not a string"},
		{raw(`{"alg":"RS256"}`, `{"iss":1}`), "401 Jwt payload [iss] field is not a string"},
		{raw(`{"alg":"RS256"}`, `{"sub":1}`), "401 Jwt payload [sub] field is not a string"},
		{raw(`{"alg":"RS256"}`, `{"iat":"1"}`), "401 Jwt payload [iat] field is not an integer"},
		{raw(`{"alg":"RS256"}`, `{"exp":-1}`), "401 Jwt payload [exp] field is not a positive 64 bit integer"},
		{raw(`{"alg":"RS256"}`, `{"nbf":1e30}`), "401 Jwt payload [nbf] field is not a positive 64 bit integer"},
		{raw(`{"alg":"RS256"}`, `{"jti":1}`), "401 Jwt payload [jti] field is not a string"},
		{raw(`{"alg":"RS256"}`, `{"aud":1}`), "401 Jwt payload [aud] field is not a string or string list"},
		{raw(`{"alg":"RS256"}`, `{"aud":[1]}`), "401 Jwt payload [aud] field is not a string or string list"},
	} {
		for range 2 { // a second use must give the same result
			if got := runFilter(f, New("GET", "/", bearerHeader(c.token))); got != c.want {
				t.Errorf("token %.60s: reply = %q, want %q", c.token, got, c.want)
			}
		}
	}
	if got := runFilter(f, New("GET", "/")); got != "401 Jwt is missing" {
		t.Errorf(`reply without a token = %q, want "401 Jwt is missing"`, got)
	}
}

// TestTokenIsFoundInHeaderQueryOrCookie verifies how tokens are extracted from
// default and custom headers, query parameters and cookies.
func TestTokenIsFoundInHeaderQueryOrCookie(t *testing.T) {
	f := newJWTFilterFixture(nil)
	good, bad := f.Sign(t, "RS256", `{"iss":"me"}`), f.Sign(t, "ES256", `{"iss":"me"}`)
	byDefault := f.buildFilter(t, f.providerJSON(t, `,"forward":true`), "")
	chosen := f.buildFilter(t,
		f.providerJSON(t,
			`,"from_headers":[{"name":"X-Token"},{"name":"x-auth","value_prefix":"jwt="}],"from_params":["t"],"from_cookies":["c"]`), "")
	const none, wrong, two = "401 Jwt is missing", "401 Jwks doesn't have key to match kid or alg from Jwt",
		"401 Found multiple Jwt tokens"
	const form = "401 Jwt is not in the form of Header.Payload.Signature with two dots and 3 sections"
	for _, c := range []struct {
		f             filter.HTTPFilter
		path, headers string
		want          string
	}{
		{byDefault, "/", bearerHeader(good), ""},
		{byDefault, "/", "authorization: Basic x|" + bearerHeader(good), ""},
		{byDefault, "/", "authorization: bearer " + good, none},
		{byDefault, "/?a=1&access_token=" + good, "", ""},
		{byDefault, "/?access%5Ftoken=" + strings.ReplaceAll(good, ".", "%2e"), "", ""},
		{byDefault, "/?access_token=" + bad, bearerHeader(good), wrong},
		{byDefault, "/?access_token=" + good + "&access_token=" + bad, "", two},
		{byDefault, "/", bearerHeader(good) + "|" + bearerHeader(bad), form},
		{byDefault, "/", bearerHeader(good) + ";", "401 Jwt signature is an invalid Base64url encoded"},
		{byDefault, "/", "cookie: c=" + good, none},
		{chosen, "/", bearerHeader(good), none},
		{chosen, "/", "x-token: " + good, ""},
		{chosen, "/", "x-auth: a=b, jwt=" + good, ""},
		{chosen, "/?t=" + good, "", ""},
		{chosen, "/", `cookie: a=b; c="` + good + `"`, ""},
		{chosen, "/", "cookie: c=" + good + "|x-token: " + bad, wrong},
		{chosen, "/", "x-token: " + good + "|x-token: " + good, form},
	} {
		var lines []string
		if c.headers != "" {
			lines = strings.Split(c.headers, "|")
		}
		if got := runFilter(c.f, New("GET", c.path, lines...)); got != c.want {
			t.Errorf("%.30s %.60s: reply = %q, want %q", c.path, c.headers, got, c.want)
		}
	}
}

// TestTokenIsRemovedFromQuery verifies that a token in the query does not reach
// the backend if the provider does not forward tokens.
func TestTokenIsRemovedFromQuery(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f, token := w.buildFilter(t, w.providerJSON(t, ""), ""), w.Sign(t, "RS256", `{"iss":"me"}`)
	for path, want := range map[string]string{
		"/?access_token=" + token:                      "/",
		"/a?z=%26&access%5Ftoken=" + token + "&b&a=?":  "/a?z=%26&b&a=?",
		"/?access_token=" + token + "&access_token=x&": "/",
	} {
		x := New("GET", path)
		if got := runFilter(f, x); got != "" || x.Request.Path != want {
			t.Errorf("%q, path %q, want %q", got, x.Request.Path, want)
		}
	}
}

// TestConfigSelectsRequiredTokens verifies how rules, per-route configuration
// and filter state determine the tokens that a request needs.
func TestConfigSelectsRequiredTokens(t *testing.T) {
	w := newJWTFilterFixture(nil)
	keys, _ := json.Marshal(w.JWKS(t, "ES256"))
	config := `,"requirement_map":{"both":{"requires_all":{"requirements":[{"provider_name":"p"},{"provider_name":"q"}]}},"q":{"provider_name":"q"}},
		"filter_state_rules":{"name":"who","requires":{"q":{"provider_name":"q"}}},"bypass_cors_preflight":true,
		"rules":[{"match":{"path":"/health"}},{"match":{"prefix":"/both"},"requirement_name":"both"},
		{"match":{"prefix":"/any"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"q"}]}}},
		{"match":{"prefix":"/required"},"requires":{"requires_all":{"requirements":[{"requires_any":{"requirements":[{"provider_name":"q"},{"allow_missing":{}}]}},{"provider_name":"p"}]}}},
		{"match":{"prefix":"/missing"},"requires":{"allow_missing":{}}},{"match":{"prefix":"/failed"},"requires":{"allow_missing_or_failed":{}}},
		{"match":{"prefix":"/aud"},"requires":{"provider_and_audiences":{"provider_name":"p","audiences":["x"]}}}]`
	q := `{"issuer":"other","from_headers":[{"name":"x-q"}],"failed_status_in_metadata":"failed","local_jwks":{"inline_string":` + string(keys) + `}}`
	f := MustCompile(t, w.ConfigCompiler, "jwt",
		ParseJSON(t, &jwtv3.JwtAuthentication{}, `{"providers":{"p":`+w.providerJSON(t, "")+`,"q":`+q+`}`+config+`}`))
	p, other := bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`)), "x-q: "+w.Sign(t, "ES256", `{"iss":"other"}`)
	for _, c := range []struct{ path, headers, want string }{
		{"/health", "", ""}, {"/health?x", "x-q: a.b.c", ""}, {"/else", "", ""},
		{"/both", p + "|" + other, ""}, {"/both", p, "401 Jwt is missing"}, {"/both", other, "401 Jwt is missing"},
		{"/any", p, ""}, {"/any", other, ""}, {"/any", "", "401 Jwt is missing"},
		{"/any", "x-q: a", "401 " + jwtverify.StatusBadFormat.String()},
		{"/required", "", "401 Jwt is missing"}, {"/required", other, "401 Jwt is missing"}, {"/required", p, ""},
		{"/required", p + "|" + other, ""},
		{"/required", p + "|x-q: a", "401 " + jwtverify.StatusBadFormat.String()},
		{"/missing", "", ""}, {"/missing", p, ""}, {"/missing", "x-q: a", "401 " + jwtverify.StatusBadFormat.String()},
		{"/missing", p + "|x-q: a", "401 " + jwtverify.StatusBadFormat.String()},
		{"/failed", "", ""}, {"/failed", "x-q: a", ""}, {"/aud", p, "403 Audiences in Jwt are not allowed"},
	} {
		var lines []string
		if c.headers != "" {
			lines = strings.Split(c.headers, "|")
		}
		if got := runFilter(f, New("GET", c.path, lines...)); got != c.want {
			t.Errorf("%s %.40s: reply = %q, want %q", c.path, c.headers, got, c.want)
		}
	}

	x := New("GET", "/else")
	x.State.Set("who", "q", filter.NotShared)
	if got := runFilter(f, x); got != "401 Jwt is missing" {
		t.Errorf(`reply when filter state requires a token = %q, want "401 Jwt is missing"`, got)
	}
	x = New("OPTIONS", "/any", "origin: http://a", "access-control-request-method: GET")
	if got := runFilter(f, x); got != "" {
		t.Errorf("reply to a preflight request = %q, want none", got)
	}
	for config, want := range map[string]string{
		`{"disabled":true}`: "", `{"requirement_name":"q"}`: "401 Jwt is missing",
		`{"requirement_name":"x"}`: "403 Failed JWT authentication: Wrong requirement_name: x. It should be one " +
			"of [both,q]",
	} {
		perRoute, err := w.NewPerRouteConfig(ParseJSON(t, &jwtv3.PerRouteConfig{}, config))
		testutil.NoError(t, err)
		for _, path := range []string{"/any", "/else"} { // the route overrides the rules
			x := New("GET", path)
			SetPerRouteConfig(x, perRoute)
			if got := runFilter(f, x); got != want {
				t.Errorf("%s: %s: reply = %q, want %q", config, path, got, want)
			}
		}
	}
}

// TestClaimsAreFormattedAsHeaderValues verifies how claims of each JSON type
// are formatted as header values.
func TestClaimsAreFormattedAsHeaderValues(t *testing.T) {
	w := newJWTFilterFixture(nil)
	var to []string
	for _, name := range []string{"s", "i", "max", "f", "b", "l", "o", "e", "crlf", "none"} {
		to = append(to, fmt.Sprintf(`{"header_name":"x-%s","claim_name":"%s"}`, name, name))
	}
	to = append(to, `{"header_name":"x-path","claim_path":[{"key":"a.b"},{"key":"c"}]}`,
		`{"header_name":"Content-Length","claim_name":"i"}`)
	f := w.buildFilter(t,
		w.providerJSON(t, `,"forward_payload_header":"x-all","pad_forward_payload_header":true,"claim_to_headers":[`+
			strings.Join(to, ",")+`]`), "")
	if n := Warnings(f); len(n) != 1 || !strings.Contains(n[0], "content-length") {
		t.Errorf("warnings = %q, want one about content-length", n)
	}
	const claims = `{"iss":"me","s":"joe","i":7,"max":18446744073709551616,"f":-1.5,"b":true,"l":["a",1],"o":{"k":"v"},"e":"","a.b":{"c":"d"}}`
	x := New("GET", "/", bearerHeader(w.Sign(t, "RS256", claims)), "x-none: forged", "content-length: 0")
	if got := runFilter(f, x); got != "" {
		t.Fatalf("reply to a valid token = %q, want none", got)
	}
	encode := base64.StdEncoding.EncodeToString
	for name, want := range map[string]string{
		"x-s": "joe", "x-i": "7", "x-max": "18446744073709551616.000000", "x-f": "-1.500000", "x-b": "true",
		"x-l": encode([]byte(`["a",1]`)), "x-o": encode([]byte(`{"k":"v"}`)),
		"x-e": "", "x-none": "", "x-path": "d", "content-length": "0",
		"x-all": base64.URLEncoding.EncodeToString([]byte(claims)),
	} {
		if got, _ := x.Request.Get(name); got != want {
			t.Errorf("header %s = %q, want %q", name, got, want)
		}
	}
	for range 2 { // the second request uses the cache
		x = New("GET", "/", bearerHeader(w.Sign(t, "RS256", `{"iss":"me","crlf":"a\r\nx-admin: 1"}`)))
		if got := runFilter(f, x); got != "503 invalid header value for: x-crlf" {
			t.Errorf("reply to a claim with a line break = %q, want 503 for an invalid header value", got)
		}
	}
}

// TestUnsupportedConfigIsRejected verifies that unsupported configuration fails
// to compile, so that the filter chain fails closed.
func TestUnsupportedConfigIsRejected(t *testing.T) {
	w := newJWTFilterFixture(nil)
	for config, want := range map[string]string{
		`{"providers":{"p":{"local_jwks":{"filename":"/keys"}}}}`:                                                  `providers["p"].local_jwks: must be inline`,
		`{"providers":{"p":{"remote_jwks":{"http_uri":{"uri":"keys","cluster":"c","timeout":"1s"}}}}}`:             `providers["p"].remote_jwks.http_uri.uri: not a valid server URL`,
		`{"rules":[{"match":{"prefix":"/"},"requires":{"provider_name":"p"}}]}`:                                    `rules[0].requires: provider "p" is not configured`,
		`{"rules":[{"match":{"prefix":"/"},"requires":{"extract_only_without_validation":{}}}]}`:                   `rules[0].requires: extract_only_without_validation`,
		`{"rules":[{"match":{"prefix":"/"},"requirement_name":"x"}]}`:                                              `rules[0].requirement_name: "x"`,
		`{"rules":[{"match":{"safe_regex":{"regex":"("}}}]}`:                                                       `rules[0].match.safe_regex`,
		`{"requirement_map":{"x":{"requires_all":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}}`: `requirement_map["x"]: requirements[0]: provider "p"`,
	} {
		_, err := w.New("jwt", ParseJSON(t, &jwtv3.JwtAuthentication{}, config))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("compiling %s: error = %v, want %s", config, err, want)
		}
	}
	// An invalid JWKS rejects all tokens but does not fail the chain, so
	// requests without a token still pass.
	f := w.buildFilter(t, `{"issuer":"me","local_jwks":{"inline_string":"{}"}}`,
		`,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)
	if n := Warnings(f); len(n) != 1 {
		t.Errorf("warnings = %q, want one", n)
	}
	got := runFilter(f, New("GET", "/")) + runFilter(f, New("GET", "/",
		bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`))))
	if got != "401 Jwks doesn't have any valid public key" {
		t.Errorf(`replies = %q, want only "401 Jwks doesn't have any valid public key"`, got)
	}
}
