package jwtauthn

import (
	"encoding/base64"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// counted compares the counters that are not 0.
func counted(t *testing.T, stats *metrics.Stats, want string) {
	t.Helper()
	var all []string
	for _, name := range []string{"allowed", "denied", "cors_preflight_bypassed", "jwks_fetch_success", "jwks_fetch_failed", "jwt_cache_hit", "jwt_cache_miss"} {
		if n, _ := stats.Lookup("http.jwt_authn." + name); n != 0 {
			all = append(all, fmt.Sprint(name, " ", n))
		}
	}
	if got := strings.Join(all, ", "); got != want {
		t.Errorf("counted %q, want %q", got, want)
	}
}

// withSecret is a provider with these fields, for the keys HS256 of an issuer.
func (w *world) withSecret(t *testing.T, issuer, fields string) string {
	t.Helper()
	return `{"issuer":"` + issuer + `","local_jwks":{"inline_string":` + strconv.Quote(w.keys(t, "HS256")) + `}` + fields + `}`
}

// requiring is a filter with these providers, and one requirement for all requests.
func (w *world) requiring(t *testing.T, providers, requires string) filter.HTTP {
	t.Helper()
	return Build(t, w.Compiler, "jwt", Parse(t, &jwtv3.JwtAuthentication{}, `{"providers":{`+providers+`},"rules":[{"match":{"prefix":"/"},"requires":`+requires+`}]}`))
}

// Each request is counted once. A preflight is an OPTIONS with both of its headers: anything else needs its token.
func TestCounters(t *testing.T) {
	const origin, method = "origin: http://a", "access-control-request-method: GET"
	for _, c := range []struct {
		method, route string
		headers       []string
		want          string
	}{
		{"GET", "", nil, "denied 1"},
		{"GET", "", []string{bearer("x")}, "denied 1, jwt_cache_miss 1"},
		{"GET", `{"disabled":true}`, nil, "allowed 1"},
		{"GET", `{"requirement_name":"none"}`, nil, "denied 1"},
		{"OPTIONS", "", []string{origin, method}, "allowed 1, cors_preflight_bypassed 1"},
		{"OPTIONS", "", []string{origin}, "denied 1"},
		{"OPTIONS", "", []string{method}, "denied 1"},
		{"GET", "", []string{origin, method}, "denied 1"},
	} {
		w, x := newWorld(nil), New(c.method, "/", c.headers...)
		if c.route != "" {
			route, err := w.NewRoute(Parse(t, &jwtv3.PerRouteConfig{}, c.route))
			if err != nil {
				t.Fatal(err)
			}
			Route(x, route)
		}
		if got := outcome(w.filter(t, w.withSecret(t, "me", ""), `,"bypass_cors_preflight":true`), x); (got == "") != strings.HasPrefix(c.want, "allowed") {
			t.Errorf("%+v: %q", c, got)
		}
		counted(t, w.stats, c.want)
	}
}

// A client cannot set the headers that tokens fill, even where no token is needed. The route is chosen anew without them.
func TestForgedHeadersWhereNoTokenIsNeeded(t *testing.T) {
	w := newWorld(nil)
	f := w.requiring(t, `"p":`+w.withSecret(t, "me", `,"forward_payload_header":"x-all"`)+
		`,"q":`+w.withSecret(t, "you", `,"claim_to_headers":[{"header_name":"x-sub","claim_name":"sub"}]`), `{}`)
	for name, forged := range map[string]bool{"x-all": true, "x-sub": true, "x-other": false} {
		x := New("GET", "/", name+": 1")
		got := outcome(f, x)
		if _, there := x.Request.Get(name); got != "" || there == forged || (LifeOf(x).Cleared == 1) != forged {
			t.Errorf("%s: %q, there %t, route chosen anew %d times", name, got, there, LifeOf(x).Cleared)
		}
	}
}

// A provider that is asked twice about a token fills its headers once.
func TestHeadersAreFilledOnce(t *testing.T) {
	w := newWorld(nil)
	f := w.requiring(t, `"p":`+w.withSecret(t, "me", `,"forward":true,"claim_to_headers":[{"header_name":"x-sub","claim_name":"sub"}]`),
		`{"requires_all":{"requirements":[{"provider_name":"p"},{"provider_name":"p"}]}}`)
	x := New("GET", "/", bearer(w.sign(t, "HS256", `{"iss":"me","sub":"joe"}`)))
	got := outcome(f, x)
	if sub, _ := x.Request.Joined("x-sub"); got != "" || sub != "joe" {
		t.Errorf("%q, x-sub %q", got, sub)
	}
}

// A token's times hold to the second. Clocks may be a minute apart, or as far as the provider says.
func TestTimesOfAToken(t *testing.T) {
	w := newWorld(nil)
	for _, c := range []struct {
		fields, claims string
		now            int64
		want           status
	}{
		{``, `"exp":1000`, 1060, valid},
		{``, `"exp":1000`, 1061, expired},
		{``, `"nbf":1000`, 940, valid},
		{``, `"nbf":1000`, 939, notYetValid},
		{`,"clock_skew_seconds":5`, `"exp":1000`, 1006, expired},
		{``, `"exp":0`, 0, valid},
		{``, `"nbf":61`, -1, notYetValid}, // a clock before 1970 counts as 0
		{``, `"sub":"joe"`, 1000, valid},
		{``, `"exp":18446744073709551616`, 1000, expRange},
		{`,"require_expiration":true`, `"sub":"joe"`, 1000, notVerified},
		{`,"require_expiration":true`, `"exp":9000`, 1000, valid},
		{`,"max_lifetime":"100s"`, `"exp":1099`, 1000, valid},
		{`,"max_lifetime":"100s"`, `"exp":1100`, 1000, notVerified},
		{`,"max_lifetime":"100s"`, `"exp":999`, 1000, valid},
	} {
		x := New("GET", "/", bearer(w.sign(t, "HS256", `{"iss":"me",`+c.claims+`}`)))
		x.Record.Start = time.Unix(c.now, 0)
		if got := outcome(w.filter(t, w.withSecret(t, "me", c.fields), ""), x); got != refused(c.want) {
			t.Errorf("%s%s at %d: %q, want %v", c.claims, c.fields, c.now, got, c.want)
		}
	}
}

// refused is the outcome of a status.
func refused(s status) string {
	if s == valid {
		return ""
	}
	return "401 " + s.String()
}

// Of several providers that refuse, the client hears what is wrong with a token rather than that it is another issuer's, and that rather than that there is none.
func TestWhichRefusalIsTold(t *testing.T) {
	w := newWorld(nil)
	providers := `"p":` + w.withSecret(t, "me", `,"from_headers":[{"name":"x-p"}]`) + `,"q":` + w.withSecret(t, "me", `,"from_headers":[{"name":"x-q"}]`)
	tokens := map[status]string{
		expired: w.sign(t, "HS256", `{"iss":"me","exp":1}`), unknownIssuer: w.sign(t, "HS256", `{"iss":"you"}`), badFormat: "x", valid: w.sign(t, "HS256", `{"iss":"me"}`),
	}
	const either, whatever = `{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"q"}]}}`, `{"allow_missing":{}}`
	for _, c := range []struct {
		requires   string
		p, q, want status
	}{
		{either, expired, unknownIssuer, expired}, {either, unknownIssuer, expired, expired},
		{either, expired, missing, expired}, {either, missing, expired, expired},
		{either, unknownIssuer, missing, unknownIssuer}, {either, missing, unknownIssuer, unknownIssuer},
		{either, expired, badFormat, badFormat}, {either, valid, expired, valid},
		// The last token is looked at first, and its fault is told.
		{whatever, expired, badFormat, badFormat}, {whatever, badFormat, expired, expired}, {whatever, expired, valid, expired},
	} {
		x := New("GET", "/")
		for name, s := range map[string]status{"x-p": c.p, "x-q": c.q} {
			if s != missing {
				x.Request.Fields.Append(name, tokens[s])
			}
		}
		if got := outcome(w.requiring(t, providers, c.requires), x); got != refused(c.want) {
			t.Errorf("%s: %v and %v: %q, want %v", c.requires, c.p, c.q, got, c.want)
		}
	}
}

// failed_status_in_metadata has Envoy's number and text. What concerns no provider in particular is noted only if there is just one.
func TestFailedStatusInMetadata(t *testing.T) {
	w := newWorld(nil)
	one := `"p":` + w.withSecret(t, "me", `,"failed_status_in_metadata":"failed"`)
	two := one + `,"q":` + w.withSecret(t, "other", `,"failed_status_in_metadata":"failed"`)
	old, others := w.sign(t, "HS256", `{"iss":"me","exp":1}`), w.sign(t, "HS256", `{"iss":"you"}`)
	const required, tried = `{"provider_name":"p"}`, `{"allow_missing_or_failed":{}}`
	for _, c := range []struct{ providers, requires, token, want string }{
		{one, required, "", "1 Jwt is missing"},
		{two, required, "", ""},
		{two, required, old, "3 Jwt is expired"},
		{two, tried, old, "3 Jwt is expired"},
		{one, tried, others, "24 Jwt issuer is not configured"},
		{two, tried, others, ""},
		{one, tried, "a.b.c", "5 Jwt header is an invalid Base64url encoded"},
		{one, tried, w.sign(t, "HS384", `{"iss":"me"}`), "32 Jwks doesn't have key to match kid or alg from Jwt"},
		{one, tried, w.sign(t, "HS256", `{"iss":"me"}`), ""},
		{one, tried, "", ""},
		{`"p":{"local_jwks":{"inline_string":"{}"},"failed_status_in_metadata":"failed"}`, required, others, "31 Jwks doesn't have any valid public key"},
		{`"p":` + w.withSecret(t, "me", ""), required, old, ""},
	} {
		x := New("GET", "/")
		if c.token != "" {
			x = New("GET", "/", bearer(c.token))
		}
		w.requiring(t, c.providers, c.requires).Request(x)
		got := ""
		if x.Metadata.Struct(namespace) != nil {
			got = fmt.Sprint(x.Metadata.Get(namespace, "failed", "code").GetNumberValue(), " ", x.Metadata.Get(namespace, "failed", "message").GetStringValue())
		}
		if got != c.want {
			t.Errorf("%s, token %q: %q, want %q", c.requires, c.token, got, c.want)
		}
	}
}

// Places are in Envoy's order. Providers share one if its kind, name and prefix are the same, and it then takes the issuers of all of them.
func TestPlacesOfSeveralProviders(t *testing.T) {
	var providers []*jwtv3.JwtProvider
	for _, config := range []string{
		`{"issuer":"a","from_cookies":["t"],"from_params":["u","t"],"from_headers":[{"name":"t","value_prefix":"x"},{"name":"t"}]}`,
		`{"from_params":["u"]}`,
		`{"issuer":"b","from_params":["u"],"from_cookies":["s"]}`,
		`{"issuer":"c","from_cookies":["t"]}`,
		`{"issuer":"d","from_headers":[{"name":"S"}],"from_params":["t"]}`,
	} {
		providers = append(providers, Parse(t, &jwtv3.JwtProvider{}, config))
	}
	var got []string
	for _, l := range locationsOf(providers...) {
		place := []string{inHeader: "header", inQuery: "query", inCookie: "cookie"}[l.kind] + " " + l.name + l.prefix + ": "
		for _, issuer := range []string{"a", "b", "c", "d"} {
			if l.allows(issuer) {
				place += issuer
			}
		}
		got = append(got, place)
	}
	if got, want := strings.Join(got, ", "), "header s: d, header t: a, header tx: a, query t: ad, query u: abcd, cookie s: b, cookie t: ac"; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}

// The payload's header has padding only if that is wanted.
func TestPaddingOfThePayload(t *testing.T) {
	w := newWorld(nil)
	for padded, encoding := range map[bool]*base64.Encoding{true: base64.URLEncoding, false: base64.RawURLEncoding} {
		f := w.filter(t, w.withSecret(t, "me", `,"forward_payload_header":"x-all","pad_forward_payload_header":`+strconv.FormatBool(padded)), "")
		for spaces := range 3 {
			claims := `{"iss":"me"}` + strings.Repeat(" ", spaces)
			x := New("GET", "/", bearer(w.sign(t, "HS256", claims)))
			f.Request(x)
			if got, _ := x.Request.Get("x-all"); got != encoding.EncodeToString([]byte(claims)) {
				t.Errorf("padded %t: %q", padded, got)
			}
		}
	}
}

// A claim may have blanks and tabs in a header, but no other control character. One that is empty, or null, makes no header.
func TestClaimsThatCanBeSent(t *testing.T) {
	w := newWorld(nil)
	f := w.filter(t, w.withSecret(t, "me", `,"claim_to_headers":[{"header_name":"x-a","claim_path":[{"key":"a"}]},{"header_name":"x-b","claim_name":"a"}]`), "")
	const none, invalid = "none", "503 invalid header value for: x-a"
	for claim, want := range map[string]string{
		`"a b\tc~é"`: "a b\tc~é", `0`: "0", `1234`: "1234", `0.5`: "0.500000", `-1`: "-1.000000", `false`: "false",
		`""`: none, `null`: none, `"a\u001f"`: invalid, `"a\u007f"`: invalid,
	} {
		x := New("GET", "/", bearer(w.sign(t, "HS256", `{"iss":"me","a":`+claim+`}`)))
		got := outcome(f, x)
		if value, ok := x.Request.Get("x-a"); ok {
			got += value
		} else if got == "" {
			got = none
		}
		if got != want {
			t.Errorf("%s: %q, want %q", claim, got, want)
		}
	}
}

// A claim for a header that cannot be set goes nowhere.
func TestClaimForAHeaderThatCannotBeSet(t *testing.T) {
	w := newWorld(nil)
	f := w.filter(t, w.withSecret(t, "me", `,"claim_to_headers":[{"header_name":"host","claim_name":"iss"}]`), "")
	x := New("GET", "/", bearer(w.sign(t, "HS256", `{"iss":"me"}`)))
	if got := outcome(f, x); got != "" || x.Request.Fields.Len() != 0 {
		t.Errorf("%q, with %d headers", got, x.Request.Fields.Len())
	}
}

// Claims that are lists in one text become lists for policies. All others stay, and so does the token, of which headers are made.
func TestClaimsThatAreLists(t *testing.T) {
	token, s := parse(newIssuer().sign(t, "HS256", `{"a":"x  y","b":"z","n":1,"other":"x y"}`))
	if s != valid {
		t.Fatal(s)
	}
	o := output{lists: []string{"none", "n", "a", "b"}}
	if got := fmt.Sprint(o.normalised(token.claims).AsMap()); got != "map[a:[x y] b:[z] n:1 other:x y]" {
		t.Errorf("policies see %s", got)
	}
	if got := fmt.Sprint(token.claims.AsMap()); got != "map[a:x  y b:z n:1 other:x y]" {
		t.Errorf("the token has %s", got)
	}
}
