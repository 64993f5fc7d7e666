package cors

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/cors/v3"
)

// roundTrip passes a request and its response through a filter with the given
// policy. It returns whether the filter sent a preflight response, and the
// response headers as "name: value" lines.
func roundTrip(
	t *testing.T, stats *metrics.Stats, policy, method string, headers ...string,
) (preflight bool, responseHeaders []string) {
	t.Helper()
	c := newCompiler(stats, func(n uint64) uint64 { return n / 2 })
	f := MustCompile(t, c, "envoy.filters.http.cors", &corsv3.Cors{}).(*httpFilter)
	x := New(method, "/", headers...)
	if policy != "" {
		p, err := c.NewPerRouteConfig(ParseJSON(t, &corsv3.CorsPolicy{}, policy))
		testutil.NoError(t, err)
		SetPerRouteConfig(x, p)
	}
	x.Response = &message.Head{Status: 200}
	preflight = f.Request(x) == filter.Stop
	if preflight {
		r := x.TakeReply()
		if r.Status != 200 {
			t.Errorf("preflight status = %d, want 200", r.Status)
		}
		if r.Body != "" {
			t.Errorf("preflight body = %q, want none", r.Body)
		}
		if r.Details != "cors_response" {
			t.Errorf(`preflight details = %q, want "cors_response"`, r.Details)
		}
		for i := 0; i < len(r.Headers); i += 2 {
			x.Response.Fields.Append(r.Headers[i], r.Headers[i+1])
		}
	}
	f.Response(x)
	for _, h := range x.Response.Fields.All() {
		responseHeaders = append(responseHeaders, h.Name+": "+h.Value)
	}
	return preflight, responseHeaders
}

// istiodPolicy is a policy as istiod sends it, with filter_enabled at 100% and
// forward_not_matching_preflights at its default.
const istiodPolicy = `{"allow_origin_string_match":[{"exact":"https://a.example"}],"allow_methods":"GET,POST","allow_headers":"x-a,x-b",
	"expose_headers":"x-c","max_age":"86400","allow_credentials":true,"filter_enabled":{"default_value":{"numerator":100}}}`

func TestCORS(t *testing.T) {
	preflightRequest := []string{
		"origin: https://a.example", "access-control-request-method: PUT", "access-control-request-headers: x-q",
	}
	for name, c := range map[string]struct {
		policy, method string
		headers        []string
		preflight      bool
		want           []string
	}{
		"no policy": {method: "OPTIONS", headers: preflightRequest},
		"preflight": {
			policy:    istiodPolicy,
			method:    "OPTIONS",
			headers:   preflightRequest,
			preflight: true,
			want: []string{
				"access-control-allow-origin: https://a.example", "access-control-allow-credentials: true",
				"access-control-allow-methods: GET,POST", "access-control-allow-headers: x-a,x-b",
				"access-control-max-age: 86400",
				"access-control-expose-headers: x-c"},
		},
		"a simple request": {
			policy:  istiodPolicy,
			method:  "GET",
			headers: preflightRequest[:1],
			want: []string{
				"access-control-allow-origin: https://a.example", "access-control-allow-credentials: true",
				"access-control-expose-headers: x-c"},
		},
		"OPTIONS that is no preflight": {
			policy:  istiodPolicy,
			method:  "OPTIONS",
			headers: preflightRequest[:1],
			want: []string{
				"access-control-allow-origin: https://a.example", "access-control-allow-credentials: true",
				"access-control-expose-headers: x-c"},
		},
		"no origin": {policy: istiodPolicy, method: "OPTIONS", headers: preflightRequest[1:]},
		"another origin": {
			policy:  istiodPolicy,
			method:  "GET",
			headers: []string{"origin: https://b.example"},
		},
		"another origin's preflight": {
			policy:  istiodPolicy,
			method:  "OPTIONS",
			headers: []string{"origin: https://b.example", preflightRequest[1]},
		},
		"another origin's preflight, not forwarded": {
			policy:    `{"allow_origin_string_match":[{"exact":"https://a.example"}],"allow_methods":"GET","forward_not_matching_preflights":false}`,
			method:    "OPTIONS",
			headers:   []string{"origin: https://b.example", preflightRequest[1]},
			preflight: true,
			want:      []string{"access-control-allow-methods: GET"},
		},
		"everybody, everything": {
			policy:    `{"allow_origin_string_match":[{"exact":"*"}],"allow_methods":"*","allow_headers":"*"}`,
			method:    "OPTIONS",
			headers:   preflightRequest,
			preflight: true,
			want: []string{"access-control-allow-origin: https://a.example",
				"access-control-allow-methods: PUT", "access-control-allow-headers: x-q"},
		},
		"private network": {
			policy:    `{"allow_origin_string_match":[{"exact":"*"}],"allow_private_network_access":true}`,
			method:    "OPTIONS",
			headers:   append(preflightRequest, "access-control-request-private-network: true"),
			preflight: true,
			want: []string{
				"access-control-allow-origin: https://a.example", "access-control-allow-private-network: true",
			},
		},
		"half of the requests, the other half": {
			policy:  `{"allow_origin_string_match":[{"exact":"*"}],"filter_enabled":{"default_value":{"numerator":50}}}`,
			method:  "OPTIONS",
			headers: preflightRequest,
		},
		"half of the requests and one in a hundred": {
			policy:  `{"allow_origin_string_match":[{"exact":"*"}],"filter_enabled":{"default_value":{"numerator":5100,"denominator":"TEN_THOUSAND"}}}`,
			method:  "GET",
			headers: preflightRequest[:1],
			want:    []string{"access-control-allow-origin: https://a.example"},
		},
		"shadow only": {
			policy:  `{"allow_origin_string_match":[{"exact":"*"}],"filter_enabled":{"default_value":{}},"shadow_enabled":{"default_value":{"numerator":100}}}`,
			method:  "OPTIONS",
			headers: preflightRequest,
		},
	} {
		t.Run(name, func(t *testing.T) {
			preflight, got := roundTrip(t, metrics.NewStats(), c.policy, c.method, c.headers...)
			if preflight != c.preflight || !slices.Equal(got, c.want) {
				t.Errorf("handled as a preflight = %v, want %v; headers:\n%s\nwant\n%s",
					preflight, c.preflight, strings.Join(got, "\n"), strings.Join(c.want, "\n"))
			}
		})
	}
}

func TestValidAndInvalidOriginsAreCounted(t *testing.T) {
	stats := metrics.NewStats()
	shadow := `{"allow_origin_string_match":[{"exact":"https://a.example"}],"filter_enabled":{"default_value":{}},"shadow_enabled":{"default_value":{"numerator":100}}}`
	for _, p := range []string{istiodPolicy, shadow} {
		roundTrip(t, stats, p, "GET", "origin: https://a.example")
		roundTrip(t, stats, p, "GET", "origin: https://b.example")
		roundTrip(t, stats, p, "GET")
	}
	valid, _ := stats.Lookup("http.cors.origin_valid")
	invalid, _ := stats.Lookup("http.cors.origin_invalid")
	if valid != 2 || invalid != 2 {
		t.Errorf("%d valid, %d invalid, want 2 and 2", valid, invalid)
	}
}

func TestOriginMatchers(t *testing.T) {
	for _, c := range []struct {
		matcher             string
		allowed, disallowed []string
	}{
		{`{"exact":"https://a"}`, []string{"https://a"}, []string{"https://A", "https://ab"}},
		{`{"exact":"https://A","ignore_case":true}`, []string{"https://a"}, []string{"https://b"}},
		{`{"exact":"k","ignore_case":true}`, []string{"K"}, []string{"\u212a"}},
		{`{"prefix":"https://a."}`, []string{"https://a.b"}, []string{"http://a.b"}},
		{
			`{"suffix":".a.example"}`, []string{"https://x.a.example"},
			[]string{"https://a.example", "https://x.a.example.evil"},
		},
		{`{"contains":"a.e"}`, []string{"https://a.example"}, []string{"https://b"}},
		{
			`{"safe_regex":{"regex":"https://(a|b)\\.example"}}`, []string{"https://a.example", "https://b.example"},
			[]string{"https://a.example.evil", "xhttps://a.example"},
		},
		{`{"safe_regex":{"regex":"a"},"ignore_case":true}`, []string{"a"}, []string{"A"}},
		{`{"safe_regex":{"regex":".*"}}`, []string{"https://a.example"}, nil},
	} {
		p, err := compile(ParseJSON(t, &corsv3.CorsPolicy{}, `{"allow_origin_string_match":[`+c.matcher+`]}`))
		testutil.NoError(t, err)
		for _, o := range c.allowed {
			if !p.allowsOrigin(o) {
				t.Errorf("%s does not allow %s", c.matcher, o)
			}
		}
		for _, o := range c.disallowed {
			if p.allowsOrigin(o) {
				t.Errorf("matcher %s: allowsOrigin(%s) = true, want false", c.matcher, o)
			}
		}
	}
}

func TestUnsupportedConfigIsRejectedOrReported(t *testing.T) {
	for _, m := range []string{`{"custom":{"name":"x"}}`, `{"safe_regex":{"regex":"("}}`} {
		if _, err := compile(ParseJSON(t, &corsv3.CorsPolicy{}, `{"allow_origin_string_match":[`+m+`]}`)); err == nil {
			t.Errorf("compiling %s succeeded, want an error", m)
		}
	}
	p, err := compile(ParseJSON(t, &corsv3.CorsPolicy{},
		`{"filter_enabled":{"runtime_key":"x","default_value":{"numerator":100}}}`))
	if err != nil || len(p.ConfigWarnings()) != 1 {
		t.Errorf("compile(): warnings = %q, error = %v, want one warning", p.ConfigWarnings(), err)
	}
}
