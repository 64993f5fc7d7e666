package jwtauthn

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// checkCounters fails the test unless the filter's nonzero counters in stats
// match the string want.
func checkCounters(t *testing.T, stats *metrics.Stats, want string) {
	t.Helper()
	var all []string
	for _, name := range []string{
		"allowed", "denied", "cors_preflight_bypassed", "jwks_fetch_success", "jwks_fetch_failed", "jwt_cache_hit",
		"jwt_cache_miss",
	} {
		if n, _ := stats.Lookup("http.jwt_authn." + name); n != 0 {
			all = append(all, fmt.Sprint(name, " ", n))
		}
	}
	if got := strings.Join(all, ", "); got != want {
		t.Errorf("counted %q, want %q", got, want)
	}
}

// hmacProviderJSON returns the JSON of a provider for the given issuer, with an
// inline HS256 key and the additional fields.
func (f *jwtFilterFixture) hmacProviderJSON(t *testing.T, issuer, fields string) string {
	t.Helper()
	return `{"issuer":"` + issuer + `","local_jwks":{"inline_string":` + strconv.Quote(f.JWKS(t, "HS256")) +
		`}` + fields + `}`
}

// buildFilterWithRequirement returns a filter that applies one JWT requirement
// to all requests. The arguments providers and requires hold the JSON of the
// providers and of the requirement.
func (f *jwtFilterFixture) buildFilterWithRequirement(t *testing.T, providers, requires string) filter.HTTPFilter {
	t.Helper()
	return MustCompile(t, f.ConfigCompiler, "jwt", ParseJSON(t, &jwtv3.JwtAuthentication{},
		`{"providers":{`+providers+`},"rules":[{"match":{"prefix":"/"},"requires":`+requires+`}]}`))
}

// TestEachRequestIsCountedOnce verifies that each request is counted once. Only
// an OPTIONS request with both CORS headers is a preflight, and all other
// requests need a token.
func TestEachRequestIsCountedOnce(t *testing.T) {
	const origin, method = "origin: http://a", "access-control-request-method: GET"
	for _, c := range []struct {
		method, route string
		headers       []string
		want          string
	}{
		{"GET", "", nil, "denied 1"},
		{"GET", "", []string{bearerHeader("x")}, "denied 1, jwt_cache_miss 1"},
		{"GET", `{"disabled":true}`, nil, "allowed 1"},
		{"GET", `{"requirement_name":"none"}`, nil, "denied 1"},
		{"OPTIONS", "", []string{origin, method}, "allowed 1, cors_preflight_bypassed 1"},
		{"OPTIONS", "", []string{origin}, "denied 1"},
		{"OPTIONS", "", []string{method}, "denied 1"},
		{"GET", "", []string{origin, method}, "denied 1"},
	} {
		f, x := newJWTFilterFixture(nil), New(c.method, "/", c.headers...)
		if c.route != "" {
			route, err := f.NewPerRouteConfig(ParseJSON(t, &jwtv3.PerRouteConfig{}, c.route))
			testutil.NoError(t, err)
			SetPerRouteConfig(x, route)
		}
		got := runFilter(f.buildFilter(t, f.hmacProviderJSON(t, "me", ""), `,"bypass_cors_preflight":true`), x)
		if (got == "") != strings.HasPrefix(c.want, "allowed") {
			t.Errorf("%+v: reply = %q, want %v", c, got, c.want)
		}
		checkCounters(t, f.stats, c.want)
	}
}

// TestForgedClaimHeadersAreRemoved verifies that a client cannot set the
// headers that are derived from tokens, even if no token is required. The route
// is selected again without them.
func TestForgedClaimHeadersAreRemoved(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilterWithRequirement(t, `"p":`+w.hmacProviderJSON(t, "me", `,"forward_payload_header":"x-all"`)+
		`,"q":`+w.hmacProviderJSON(t, "you", `,"claim_to_headers":[{"header_name":"x-sub","claim_name":"sub"}]`), `{}`)
	for name, forged := range map[string]bool{"x-all": true, "x-sub": true, "x-other": false} {
		x := New("GET", "/", name+": 1")
		got := runFilter(f, x)
		_, there := x.Request.Get(name)
		if got != "" {
			t.Errorf("%s: reply = %q, want none", name, got)
		}
		if there == forged {
			t.Errorf("%s: header present = %t, want %t", name, there, !forged)
		}
		if n := GetFakeCallbacks(x).ClearRouteCalls; (n == 1) != forged {
			t.Errorf("%s: ClearRouteCalls = %d, want route cleared once = %t", name, n, forged)
		}
	}
}

// TestClaimHeadersAreSetOnce verifies that a provider that verifies the same
// token twice sets its headers only once.
func TestClaimHeadersAreSetOnce(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilterWithRequirement(t, `"p":`+
		w.hmacProviderJSON(t, "me", `,"forward":true,"claim_to_headers":[{"header_name":"x-sub","claim_name":"sub"}]`),
		`{"requires_all":{"requirements":[{"provider_name":"p"},{"provider_name":"p"}]}}`)
	x := New("GET", "/", bearerHeader(w.Sign(t, "HS256", `{"iss":"me","sub":"joe"}`)))
	got := runFilter(f, x)
	if sub, _ := x.Request.JoinedHeaderValues("x-sub"); got != "" || sub != "joe" {
		t.Errorf(`reply = %q with x-sub %q, want none and "joe"`, got, sub)
	}
}

// TestTimeClaimsAreEnforcedWithClockSkew verifies that time claims are enforced
// to the second. The allowed clock skew is one minute unless the provider sets
// another value.
func TestTimeClaimsAreEnforcedWithClockSkew(t *testing.T) {
	f := newJWTFilterFixture(nil)
	for _, c := range []struct {
		fields, claims string
		now            int64
		want           jwtverify.Status
	}{
		{``, `"exp":1000`, 1060, jwtverify.StatusValid},
		{``, `"exp":1000`, 1061, jwtverify.StatusExpired},
		{``, `"nbf":1000`, 940, jwtverify.StatusValid},
		{``, `"nbf":1000`, 939, jwtverify.StatusNotYetValid},
		{`,"clock_skew_seconds":5`, `"exp":1000`, 1006, jwtverify.StatusExpired},
		{``, `"exp":0`, 0, jwtverify.StatusValid},
		{``, `"nbf":61`, -1, jwtverify.StatusNotYetValid}, // a time before 1970 is treated as 0
		{``, `"sub":"joe"`, 1000, jwtverify.StatusValid},
		{``, `"exp":18446744073709551616`, 1000, jwtverify.StatusExpOutOfRange},
		{`,"require_expiration":true`, `"sub":"joe"`, 1000, jwtverify.StatusVerificationFailed},
		{`,"require_expiration":true`, `"exp":9000`, 1000, jwtverify.StatusValid},
		{`,"max_lifetime":"100s"`, `"exp":1099`, 1000, jwtverify.StatusValid},
		{`,"max_lifetime":"100s"`, `"exp":1100`, 1000, jwtverify.StatusVerificationFailed},
		{`,"max_lifetime":"100s"`, `"exp":999`, 1000, jwtverify.StatusValid},
	} {
		x := New("GET", "/", bearerHeader(f.Sign(t, "HS256", `{"iss":"me",`+c.claims+`}`)))
		x.Record.Start = time.Unix(c.now, 0)
		got := runFilter(f.buildFilter(t, f.hmacProviderJSON(t, "me", c.fields), ""), x)
		if got != expectedReplyForStatus(c.want) {
			t.Errorf("%s%s at %d: %q, want %v", c.claims, c.fields, c.now, got, c.want)
		}
	}
}

// expectedReplyForStatus returns the string that runFilter produces for status
// s.
func expectedReplyForStatus(s jwtverify.Status) string {
	if s == jwtverify.StatusValid {
		return ""
	}
	return "401 " + s.String()
}

// TestMostSpecificProviderFailureIsReported verifies which error the client
// gets when several providers fail. An invalid token takes precedence over an
// unknown issuer, which takes precedence over a missing token.
func TestMostSpecificProviderFailureIsReported(t *testing.T) {
	f := newJWTFilterFixture(nil)
	providers := `"p":` + f.hmacProviderJSON(t, "me", `,"from_headers":[{"name":"x-p"}]`) + `,"q":` +
		f.hmacProviderJSON(t, "me", `,"from_headers":[{"name":"x-q"}]`)
	tokens := map[jwtverify.Status]string{
		jwtverify.StatusExpired:       f.Sign(t, "HS256", `{"iss":"me","exp":1}`),
		jwtverify.StatusUnknownIssuer: f.Sign(t, "HS256", `{"iss":"you"}`),
		jwtverify.StatusBadFormat:     "x",
		jwtverify.StatusValid:         f.Sign(t, "HS256", `{"iss":"me"}`),
	}
	const either, whatever = `{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"q"}]}}`,
		`{"allow_missing":{}}`
	for _, c := range []struct {
		requires   string
		p, q, want jwtverify.Status
	}{
		{either, jwtverify.StatusExpired, jwtverify.StatusUnknownIssuer, jwtverify.StatusExpired},
		{either, jwtverify.StatusUnknownIssuer, jwtverify.StatusExpired, jwtverify.StatusExpired},
		{either, jwtverify.StatusExpired, jwtverify.StatusTokenMissing, jwtverify.StatusExpired},
		{either, jwtverify.StatusTokenMissing, jwtverify.StatusExpired, jwtverify.StatusExpired},
		{either, jwtverify.StatusUnknownIssuer, jwtverify.StatusTokenMissing, jwtverify.StatusUnknownIssuer},
		{either, jwtverify.StatusTokenMissing, jwtverify.StatusUnknownIssuer, jwtverify.StatusUnknownIssuer},
		{either, jwtverify.StatusExpired, jwtverify.StatusBadFormat, jwtverify.StatusBadFormat},
		{either, jwtverify.StatusValid, jwtverify.StatusExpired, jwtverify.StatusValid},
		// The last token is checked first, so its error is reported.
		{whatever, jwtverify.StatusExpired, jwtverify.StatusBadFormat, jwtverify.StatusBadFormat},
		{whatever, jwtverify.StatusBadFormat, jwtverify.StatusExpired, jwtverify.StatusExpired},
		{whatever, jwtverify.StatusExpired, jwtverify.StatusValid, jwtverify.StatusExpired},
	} {
		x := New("GET", "/")
		for name, s := range map[string]jwtverify.Status{"x-p": c.p, "x-q": c.q} {
			if s != jwtverify.StatusTokenMissing {
				x.Request.Fields.Append(name, tokens[s])
			}
		}
		got := runFilter(f.buildFilterWithRequirement(t, providers, c.requires), x)
		if got != expectedReplyForStatus(c.want) {
			t.Errorf("%s: %v and %v: %q, want %v", c.requires, c.p, c.q, got, c.want)
		}
	}
}

// TestFailedStatusInMetadata verifies that with failed_status_in_metadata, a
// failed JWT check stores the same status code and message as in Envoy. Some
// failures, such as a missing token, cannot be attributed to a provider. Those
// are stored only if the filter has exactly one provider.
func TestFailedStatusInMetadata(t *testing.T) {
	f := newJWTFilterFixture(nil)
	one := `"p":` + f.hmacProviderJSON(t, "me", `,"failed_status_in_metadata":"failed"`)
	two := one + `,"q":` + f.hmacProviderJSON(t, "other", `,"failed_status_in_metadata":"failed"`)
	old, others := f.Sign(t, "HS256", `{"iss":"me","exp":1}`), f.Sign(t, "HS256", `{"iss":"you"}`)
	const required, tried = `{"provider_name":"p"}`, `{"allow_missing_or_failed":{}}`
	for _, c := range []struct{ providers, requires, token, want string }{
		{one, required, "", "1 Jwt is missing"},
		{two, required, "", ""},
		{two, required, old, "3 Jwt is expired"},
		{two, tried, old, "3 Jwt is expired"},
		{one, tried, others, "24 Jwt issuer is not configured"},
		{two, tried, others, ""},
		{one, tried, "a.b.c", "5 Jwt header is an invalid Base64url encoded"},
		{one, tried, f.Sign(t, "HS384", `{"iss":"me"}`), "32 Jwks doesn't have key to match kid or alg from Jwt"},
		{one, tried, f.Sign(t, "HS256", `{"iss":"me"}`), ""},
		{one, tried, "", ""},
		{
			`"p":{"local_jwks":{"inline_string":"{}"},"failed_status_in_metadata":"failed"}`, required, others,
			"31 Jwks doesn't have any valid public key",
		},
		{`"p":` + f.hmacProviderJSON(t, "me", ""), required, old, ""},
	} {
		x := New("GET", "/")
		if c.token != "" {
			x = New("GET", "/", bearerHeader(c.token))
		}
		f.buildFilterWithRequirement(t, c.providers, c.requires).Request(x)
		got := ""
		if x.Metadata.NamespaceAsStruct(metadataNamespace) != nil {
			got = fmt.Sprint(x.Metadata.Get(metadataNamespace, "failed", "code").GetNumberValue(), " ",
				x.Metadata.Get(metadataNamespace, "failed", "message").GetStringValue())
		}
		if got != c.want {
			t.Errorf("%s, token %q: %q, want %q", c.requires, c.token, got, c.want)
		}
	}
}

// TestPayloadHeaderIsPaddedOnlyIfConfigured verifies that the payload header
// has base64 padding only if pad_forward_payload_header is set.
func TestPayloadHeaderIsPaddedOnlyIfConfigured(t *testing.T) {
	w := newJWTFilterFixture(nil)
	for padded, encoding := range map[bool]*base64.Encoding{true: base64.URLEncoding, false: base64.RawURLEncoding} {
		f := w.buildFilter(t, w.hmacProviderJSON(t, "me",
			`,"forward_payload_header":"x-all","pad_forward_payload_header":`+strconv.FormatBool(padded)), "")
		for spaces := range 3 {
			claims := `{"iss":"me"}` + strings.Repeat(" ", spaces)
			x := New("GET", "/", bearerHeader(w.Sign(t, "HS256", claims)))
			f.Request(x)
			if got, _ := x.Request.Get("x-all"); got != encoding.EncodeToString([]byte(claims)) {
				t.Errorf("padded = %t: x-all = %q, want the encoded claims", padded, got)
			}
		}
	}
}

// TestClaimHeaderValueValidation verifies that a claim in a header may contain
// spaces and tabs, but no other control characters. An empty or null claim
// produces no header.
func TestClaimHeaderValueValidation(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t,
		w.hmacProviderJSON(t, "me",
			`,"claim_to_headers":[{"header_name":"x-a","claim_path":[{"key":"a"}]},{"header_name":"x-b","claim_name":"a"}]`), "")
	const none, invalid = "none", "503 invalid header value for: x-a"
	for claim, want := range map[string]string{
		`"a b\tc~é"`: "a b\tc~é", `0`: "0", `1234`: "1234", `0.5`: "0.500000", `-1`: "-1.000000", `false`: "false",
		`""`: none, `null`: none, `"a\u001f"`: invalid, `"a\u007f"`: invalid,
	} {
		x := New("GET", "/", bearerHeader(w.Sign(t, "HS256", `{"iss":"me","a":`+claim+`}`)))
		got := runFilter(f, x)
		if value, ok := x.Request.Get("x-a"); ok {
			got += value
		} else if got == "" {
			got = none
		}
		if got != want {
			t.Errorf("claim %s: result = %q, want %q", claim, got, want)
		}
	}
}

// TestClaimForReservedHeaderIsDropped verifies that a claim is not copied to a
// header that the filter may not set, such as host.
func TestClaimForReservedHeaderIsDropped(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t,
		w.hmacProviderJSON(t, "me", `,"claim_to_headers":[{"header_name":"host","claim_name":"iss"}]`), "")
	x := New("GET", "/", bearerHeader(w.Sign(t, "HS256", `{"iss":"me"}`)))
	if got := runFilter(f, x); got != "" || x.Request.Fields.Len() != 0 {
		t.Errorf("reply = %q, with %d headers, want no reply and no headers", got, x.Request.Fields.Len())
	}
}
