//go:build envoy

package forwarding

import (
	"path/filepath"
	"slices"
	"testing"

	// The control plane needs this type.
	_ "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestLogPhaseMatchesEnvoy runs a plugin that classifies requests with CEL in
// its log phase. A policy before the plugin denies POST.
func TestLogPhaseMatchesEnvoy(t *testing.T) {
	t.Parallel()
	module := testutil.Must(filepath.Abs("../../fake/testdata/attributes.wasm"))
	lab := sidebyside.Start(t, sidebyside.Options{
		ServeTunnel: sidebyside.ServeEcho,
		EditResources: func(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			hcm := sidebyside.QuietHCM(r)
			logToFile(side, hcm, "%FILTER_STATE(wasm.istio_operationId:PLAIN)% %FILTER_STATE(wasm.istio_responseClass:PLAIN)%")
			filters := hcm["http_filters"].([]any)
			hcm["http_filters"] = slices.Insert(filters, len(filters)-1, any(jsonObject{
				"name": "classify",
				"typed_config": jsonObject{
					"@type":  "type.googleapis.com/envoy.extensions.filters.http.wasm.v3.Wasm",
					"config": jsonObject{"vm_config": jsonObject{"code": jsonObject{"local": jsonObject{"filename": module}}}},
				},
			}))
		},
	})
	cases := map[string]struct{ request, want string }{
		"review": {"GET /reviews/1?a=b", "GetReview 2xx"},
		"other":  {"GET /ratings", "- 2xx"},
		"denied": {"POST /reviews/1", "- 4xx"},
	}
	lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
		client := side.Client().NewHTTPClient(sidebyside.ServiceAuthority, false)
		for host, c := range cases {
			sidebyside.SendRequest(client, host, c.request)
		}
		for host, got := range readLog(t, side, len(cases)) {
			if c := cases[host]; got != c.want {
				t.Errorf("%s: %s is logged as %q, want %q", side.Name, c.request, got, c.want)
			}
		}
	})
}
