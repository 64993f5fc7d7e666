package builtin_test

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/apikeyauth"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/csrf"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/iptagging"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/jsontometadata"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/setmetadata"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	keyv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/api_key_auth/v3"
	csrfv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/csrf/v3"
	tagsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/ip_tagging/v3"
	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
	setv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/set_metadata/v3"
)

// TestSimpleRequestFilters verifies how several small filters handle a request.
// Each expectation has the local reply's status (0 if there is none), then the
// x-out header and the metadata in namespace "ns" after the filter has run.
// e2e/parity/bodyfilters has more cases and compares them with Envoy.
func TestSimpleRequestFilters(t *testing.T) {
	stats := metrics.NewStats()
	origin := MustCompile(t, csrf.NewHTTPCompiler(stats), "a", proto.Message(ParseJSON(t, &csrfv3.CsrfPolicy{},
		`{"filter_enabled":{"default_value":{"numerator":100}},"additional_origins":[{"suffix":".example"}]}`)))
	keys := MustCompile(t, apikeyauth.NewHTTPCompiler(stats), "a", proto.Message(ParseJSON(t, &keyv3.ApiKeyAuth{},
		`{"credentials":[{"key":"k","client":"ann"}],"key_sources":[{"header":"x-key"},{"query":"key"}],"forwarding":{"header":"x-out","hide_credentials":true}}`)))
	set := MustCompile(t, setmetadata.NewHTTPCompiler(stats), "a",
		proto.Message(ParseJSON(t, &setv3.Config{}, `{"metadata":[{"metadata_namespace":"ns","value":{"a":"b"}}]}`)))
	body := MustCompile(t, jsontometadata.NewHTTPCompiler(stats), "a", proto.Message(ParseJSON(t, &jsonv3.JsonToMetadata{},
		`{"request_rules":{"rules":[{"selectors":[{"key":"a"},{"key":"b"}],"on_present":{"metadata_namespace":"ns","key":"c"},"on_missing":{"metadata_namespace":"ns","key":"c","value":"none"}}]}}`)))
	tags := MustCompile(t, iptagging.NewHTTPCompiler(stats), "a", proto.Message(ParseJSON(t, &tagsv3.IPTagging{},
		`{"ip_tags":[{"ip_tag_name":"near","ip_list":[{"address_prefix":"10.0.0.0","prefix_len":8}]}],"ip_tag_header":{"header":"x-out"}}`)))
	for _, test := range []struct {
		f      filter.HTTPFilter
		method string
		path   string
		header string
		body   string
		want   string
	}{
		{origin, "GET", "/", "origin: http://elsewhere", "", "0"},
		{origin, "POST", "/", "origin: http://elsewhere", "", "403"},
		{origin, "POST", "/", "origin: http://shop.example", "", "0"},
		{origin, "POST", "/", "", "", "403"},
		{keys, "GET", "/", "x-key: k", "", "0 ann"},
		{keys, "GET", "/?key=k", "", "", "0 ann"},
		{keys, "GET", "/", "x-key: l", "", "401"},
		{keys, "GET", "/", "", "", "401"},
		{set, "GET", "/", "", "", `0 {"a":"b"}`},
		{body, "POST", "/", "content-type: application/json", `{"a":{"b":"x"}}`, `0 {"c":"x"}`},
		{body, "POST", "/", "content-type: application/json", `{"a":1}`, `0 {"c":"none"}`},
		{body, "POST", "/", "content-type: text/plain", `{"a":{"b":"x"}}`, "0"},
		{tags, "GET", "/", "x-out: forged", "", "0 near"},
	} {
		var headers []string
		if test.header != "" {
			headers = append(headers, test.header)
		}
		x := New(test.method, test.path, headers...)
		x.Record.DownstreamRemote = netip.MustParseAddrPort("10.1.2.3:4")
		if test.body != "" {
			GetFakeCallbacks(x).Body = []byte(test.body)
		}
		test.f.Request(x)
		r := x.TakeReply()
		got := fmt.Sprint(r.Status)
		if out, ok := x.Request.Get("x-out"); ok && r.Status == 0 {
			got += " " + out
		}
		if m := x.Metadata.NamespaceAsStruct("ns"); m != nil {
			b, _ := m.MarshalJSON()
			got += " " + strings.ReplaceAll(string(b), " ", "")
		}
		if got != test.want {
			t.Errorf("%s %s %s %s: result = %s, want %s",
				test.method, test.path, test.header, test.body, got, test.want)
		}
	}
}
