package headertometadata

import (
	"strings"
	"testing"

	configv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/header_to_metadata/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestRequestHeadersAreCopiedToMetadata(t *testing.T) {
	for _, c := range []struct {
		name, rule string
		headers    []string
		namespace  string // empty for the default namespace
		want       any    // value of key k, or nil if unset
		removed    bool   // the header is not forwarded
	}{
		{
			name:    "the header's value",
			rule:    `{"header": "X-Version", "on_header_present": {"key": "k"}}`,
			headers: []string{"x-version: v2"},
			want:    "v2",
		},
		{
			name:    "another value",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "value": "new"}}`,
			headers: []string{"x-version: v2"},
			want:    "new",
		},
		{
			name:      "for subsets",
			rule:      `{"header": "x-version", "on_header_present": {"key": "k", "metadata_namespace": "envoy.lb"}, "remove": true}`,
			headers:   []string{"x-version: v2"},
			namespace: "envoy.lb",
			want:      "v2",
			removed:   true,
		},
		{
			name:    "several lines",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k"}}`,
			headers: []string{"x-version: a", "x-version: b"},
			want:    "a,b",
		},
		{
			name: "a missing header",
			rule: `{"header": "x-version", "on_header_missing": {"key": "k", "value": "default"}}`,
			want: "default",
		},
		{
			name:    "… that is there",
			rule:    `{"header": "x-version", "on_header_missing": {"key": "k", "value": "default"}}`,
			headers: []string{"x-version: v2"},
		},
		{
			name:    "a number",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "type": "NUMBER"}}`,
			headers: []string{"x-version:  2.5"},
			want:    2.5,
		},
		{
			name:    "no number",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "type": "NUMBER"}}`,
			headers: []string{"x-version: two"},
		},
		{
			name:    "base64",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "encode": "BASE64"}}`,
			headers: []string{"x-version: djI="},
			want:    "v2",
		},
		{
			name:    "base64 without padding",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "encode": "BASE64"}}`,
			headers: []string{"x-version: djI"},
			want:    "v2",
		},
		{
			name:    "hexadecimal",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "type": "NUMBER"}}`,
			headers: []string{"x-version: 0x10"},
			want:    16.0,
		},
		{
			name:    "a number for Go alone",
			rule:    `{"header": "x-version", "on_header_present": {"key": "k", "type": "NUMBER"}}`,
			headers: []string{"x-version: 1_0"},
		},
		{
			name: "a backslash",
			rule: `{"header": ":path", "on_header_present": {"key": "k", "regex_value_rewrite": {"pattern": {"regex": "^(.*)$"}, "substitution": "\\\\1"}}}`,
			want: `\1`,
		},
		{
			name: "a part",
			rule: `{"header": ":path", "on_header_present": {"key": "k", "regex_value_rewrite": {"pattern": {"regex": "^/([a-z]+)/.*$"}, "substitution": "\\1-$"}}}`,
			want: "shop-$",
		},
		{
			name:    "a cookie",
			rule:    `{"cookie": "group", "on_header_present": {"key": "k"}}`,
			headers: []string{`cookie: a=b; group="beta"`},
			want:    "beta",
		},
		{
			name:    "a missing cookie",
			rule:    `{"cookie": "group", "on_header_missing": {"key": "k", "value": "all"}}`,
			headers: []string{"cookie: a=group"},
			want:    "all",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := filtertest.MustCompile(t, NewHTTPCompiler(), "h2m", filtertest.ParseJSON(t, &configv3.Config{},
				`{"request_rules": [`+c.rule+`], "response_rules": [`+c.rule+`]}`))
			x := filtertest.New("GET", "/shop/cart", c.headers...)
			f.Request(x)
			if c.namespace == "" {
				c.namespace = defaultNamespace
			}
			var got any
			if v := x.Metadata.Get(c.namespace, "k"); v != nil {
				got = v.AsInterface()
			}
			if got != c.want {
				t.Errorf("metadata = %v, want %v", got, c.want)
			}
			_, present := x.Request.Get("x-version")
			if present == c.removed && len(c.headers) > 0 && strings.HasPrefix(c.headers[0], "x-version") {
				t.Errorf("x-version present = %v, want %v", present, !present)
			}
		})
	}
}

func TestResponseHeadersAreCopiedToMetadata(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(), "h2m", filtertest.ParseJSON(t, &configv3.Config{},
		`{"response_rules": [{"header": "x-cost", "on_header_present": {"key": "k", "type": "NUMBER"}, "remove": true}]}`))
	x := filtertest.New("GET", "/")
	f.Request(x)
	x.Response = &message.Head{Status: 200}
	x.Response.Fields.Append("x-cost", "7")
	f.(*httpFilter).Response(x)
	if got := x.Metadata.Get(defaultNamespace, "k").GetNumberValue(); got != 7 || x.Response.Fields.Len() != 0 {
		t.Errorf("metadata = %v with response headers %v, want 7 and the header removed", got, x.Response.Fields.All())
	}
}

func TestInvalidRulesAreRejected(t *testing.T) {
	for _, rules := range []string{
		`{"header": "a"}`, `{"on_header_present": {"key": "k"}}`,
		`{"header": "a", "cookie": "b", "on_header_present": {"key": "k"}}`,
		`{"cookie": "a", "remove": true, "on_header_present": {"key": "k"}}`,
		`{"header": "a", "on_header_missing": {"key": "k"}}`,
		`{"header": "a", "on_header_present": {"key": "k", "value": "v", "regex_value_rewrite": {"pattern": {"regex": "a"}, "substitution": ""}}}`,
	} {
		_, err := NewHTTPCompiler().New("h2m",
			filtertest.ParseJSON(t, &configv3.Config{}, `{"request_rules": [`+rules+`]}`))
		if err == nil {
			t.Errorf("compiling %s succeeded, want an error", rules)
		}
	}
}

// TestRulesOnlyOnRoute verifies that the filter's configuration may have no
// rules, whereas a per-route configuration must have at least one.
func TestRulesOnlyOnRoute(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(), "h2m", &configv3.Config{})
	if _, err := NewHTTPCompiler().NewPerRouteConfig(&configv3.Config{}); err == nil {
		t.Error("NewPerRouteConfig() without rules succeeded, want an error")
	}
	routeConfig, err := NewHTTPCompiler().NewPerRouteConfig(filtertest.ParseJSON(t, &configv3.Config{},
		`{"request_rules": [{"header": "a", "on_header_present": {"key": "k"}}]}`))
	testutil.NoError(t, err)
	x := filtertest.New("GET", "/", "a: b")
	filtertest.SetPerRouteConfig(x, routeConfig)
	f.Request(x)
	if got := x.Metadata.Get(defaultNamespace, "k").GetStringValue(); got != "b" {
		t.Errorf(`metadata k = %q, want "b"`, got)
	}
}
