package route

import (
	"testing"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func TestResponseOperatorReadsJoinedLines(t *testing.T) {
	r := &Route{VirtualHost: &VirtualHost{Config: &Config{}}}
	value := testutil.Must(format.Compile("%RESP(vary)% %RESP(link)%", format.Options{}))
	r.ResponseHeaders.Add = []HeaderAdd{{Name: "copy", Value: value}}
	var h message.Head
	for _, name := range []string{"vary", "link"} {
		h.Fields.Append(name, "a")
		h.Fields.Append(name, "b")
	}
	r.ApplyResponse(&h, nil, &telemetry.Record{})
	if got, _ := h.Fields.Get("copy"); got != "a,b a" {
		t.Errorf(`the added header = %q, want "a,b a"`, got)
	}
}

func TestLegacyOperatorsAreTranslated(t *testing.T) {
	for value, want := range map[string]string{
		`%DYNAMIC_METADATA(["a", "b"])%/%UPSTREAM_METADATA( ["c","d"] )%`: "%DYNAMIC_METADATA(a:b)%/%UPSTREAM_METADATA(c:d)%",
		`%PER_REQUEST_STATE(a)%%PER_REQUEST_STATE(b)%`:                    "%FILTER_STATE(a:PLAIN)%%FILTER_STATE(b:PLAIN)%",
		`%DYNAMIC_METADATA(a:b)% ["a"]`:                                   `%DYNAMIC_METADATA(a:b)% ["a"]`,
	} {
		if got := TranslateLegacyOperators(value); got != want {
			t.Errorf("TranslateLegacyOperators(%q) = %q, want %q", value, got, want)
		}
	}
}

func TestLineBreakInSettingReachesNoHeader(t *testing.T) {
	var r routev3.Route
	testutil.NoError(t, protojson.Unmarshal([]byte(`{"match": {"prefix": "/"}, "decorator": {"operation": "a\nb"},
		"route": {"cluster": "c", "hash_policy": [{"cookie": {"name": "a", "path": "/\n", "ttl": "1s"}}]}}`), &r))
	c := newCompiler(Options{})
	got := testutil.Must(c.compileRoute(&r, "", nil, nil))
	if got.PropagateOperation || len(got.Forward.HashPolicies) > 0 || len(c.warnings) != 2 {
		t.Errorf("PropagateOperation = %v, HashPolicies = %v, warnings = %q; want both ignored with a warning",
			got.PropagateOperation, got.Forward.HashPolicies, c.warnings)
	}
}

func TestUnusableValueRemovesClientHeader(t *testing.T) {
	options := Options{Format: format.Options{Env: func(string) (string, bool) { return "ann\n", true }}}
	for value, want := range map[string]string{
		"ann":                                    "ann",
		"%ENVIRONMENT(USER)%":                    "",
		"%DOWNSTREAM_PEER_OTHERNAME_SAN%":        "",
		"%DYNAMIC_METADATA(a:b)%":                "",
		"%METADATA(DYNAMIC:a:b)%":                "",
		"%CEL(metadata.filter_metadata['a'].b)%": "",
		"%REQ(x-other)%":                         "admin", // Envoy skips an empty value too
	} {
		var r routev3.Route
		testutil.NoError(t, protojson.Unmarshal([]byte(`{"match": {"prefix": "/"}, "route": {"cluster": "c"},
			"request_headers_to_add": [{"append": false, "header": {"key": "x-user", "value": "`+value+`"}}]}`), &r))
		var h message.Head
		h.Fields.Append("x-user", "admin")
		testutil.Must(newCompiler(options).compileRoute(&r, "", nil, nil)).RequestHeaders.Apply(&h, &telemetry.Record{})
		if got, _ := h.Fields.Get("x-user"); got != want {
			t.Errorf("after setting %s, x-user = %q, want %q", value, got, want)
		}
	}
}
