package jsontometadata

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	jsonv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/json_to_metadata/v3"
)

// TestOtherContentCannotHideProperty verifies that a policy on an extracted
// property sees it in every body from which an application may read it.
func TestOtherContentCannotHideProperty(t *testing.T) {
	f := filtertest.MustCompile(t, NewHTTPCompiler(metrics.NewStats()), "f",
		filtertest.ParseJSON(t, &jsonv3.JsonToMetadata{}, `{"request_rules": {"rules": [
			{"selectors": [{"key": "op"}], "on_present": {"key": "plain"}},
			{"selectors": [{"key": "op"}], "on_present": {"key": "guarded"}, "on_error": {"key": "guarded", "value": "error"}}
		]}}`))
	deep := strings.Repeat("[", 20_000) + strings.Repeat("]", 20_000)
	for body, want := range map[string]string{
		`{"op":"delete","x":1,"x":2}`:        "delete delete",
		`{"op":"read","op":"delete"}`:        "delete delete",
		"\ufeff{\"op\":\"delete\"}\r\n":      "delete delete",
		"{\"op\":\"delete\",\"x\":\"\xff\"}": "delete error",
		`{"op":"delete","x":1e999}`:          "delete error",
		`{"x":` + deep + `,"op":"delete"}`:   "delete error",
		`{"op":"delete"`:                     " error",
		` `:                                  " error",
	} {
		x := filtertest.New("POST", "/", "content-type: application/json")
		filtertest.GetFakeCallbacks(x).Body = []byte(body)
		f.Request(x)
		got := x.Metadata.Get(defaultNamespace, "plain").GetStringValue() + " " +
			x.Metadata.Get(defaultNamespace, "guarded").GetStringValue()
		if got != want {
			t.Errorf("body %.40q: extracted %q, want %q", body, got, want)
		}
	}
}
