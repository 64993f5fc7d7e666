//go:build envoy

package forwarding

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/internal/sidebyside"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// repeatedHeaders has names that Envoy joins in requests, in responses, in both
// and in neither.
const repeatedHeaders = `accept accept-encoding accept-language access-control-allow-credentials
access-control-allow-headers access-control-allow-methods access-control-allow-origin access-control-expose-headers
access-control-max-age access-control-request-headers access-control-request-method age allow authentication
authorization baggage cache-control cdn-loop content-encoding content-language content-type cookie date etag expires
forwarded grpc-accept-encoding grpc-encoding grpc-message grpc-status grpc-timeout if-match if-modified-since
if-none-match if-range if-unmodified-since last-modified link location origin pragma proxy-authorization proxy-status
range referer retry-after server set-cookie tracestate vary via warning www-authenticate x-client-trace-id
x-envoy-original-path x-envoy-ratelimited x-forwarded-client-cert x-forwarded-for x-forwarded-host x-forwarded-port
x-forwarded-proto x-own x-request-id`

// serveRepeated reports the lines of the header that the path names, and sends
// several such lines back.
func serveRepeated(w http.ResponseWriter, r *http.Request) {
	name := http.CanonicalHeaderKey(r.URL.Path[1:])
	w.Header().Set("Saw", fmt.Sprintf("%q", r.Header[name]))
	w.Header()[name] = []string{"1", "", "2"}
}

// TestHeaderLinesMatchEnvoy repeats a header in a request and in its response.
// The route adds another value to both.
func TestHeaderLinesMatchEnvoy(t *testing.T) {
	t.Parallel()
	lab := sidebyside.Start(t, sidebyside.Options{
		EditResources: func(side *sidebyside.ProxyUnderTest, r *testmesh.XDSResources) {
			address := startBackend(side, serveRepeated)
			var routes []any
			for name := range strings.FieldsSeq(repeatedHeaders) {
				add := []any{jsonObject{"header": jsonObject{"key": name, "value": "3"}}}
				routes = append(routes, jsonObject{
					"match":                   jsonObject{"path": "/" + name},
					"route":                   jsonObject{"cluster_header": "upstream"},
					"request_headers_to_add":  add,
					"response_headers_to_add": add,
				})
			}
			r.Clusters = append(r.Clusters, sidebyside.StaticCluster("h1", address, false),
				sidebyside.StaticCluster("h2", address, true))
			sidebyside.QuietHCM(r)["route_config"].(jsonObject)["virtual_hosts"].([]any)[0].(jsonObject)["routes"] = routes
		},
	})
	got := map[*sidebyside.ProxyUnderTest][]sidebyside.RequestOutcome{}
	lab.ForEachSide(func(side *sidebyside.ProxyUnderTest) {
		for _, protocols := range [][2]string{{"h1", "h1"}, {"h1", "h2"}, {"h2", "h1"}, {"h2", "h2"}} {
			client := side.Client().NewHTTPClient(sidebyside.ServiceAuthority, protocols[0] == "h2")
			for name := range strings.FieldsSeq(repeatedHeaders) {
				req := testutil.Must(http.NewRequest(http.MethodGet, "http://app/"+name, nil))
				req.Header.Set("Upstream", protocols[1])
				req.Header[http.CanonicalHeaderKey(name)] = []string{"1", "", "2"}
				resp, err := client.Do(req)
				testutil.NoError(t, err)
				testutil.NoError(t, resp.Body.Close())
				if resp.StatusCode != http.StatusOK {
					t.Errorf("%s: %s: status = %d, want 200", side.Name, name, resp.StatusCode)
				}
				got[side] = append(got[side], sidebyside.RequestOutcome{
					CaseName: name,
					Request:  fmt.Sprint(protocols),
					ObservedValues: map[string]string{
						"request":  resp.Header.Get("Saw"),
						"response": fmt.Sprintf("%q", resp.Header.Values(name)),
					},
				})
			}
		}
	})
	lab.CompareOutcomes(t, got, nil, "testdata/header-differences.txt")
}
