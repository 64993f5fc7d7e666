package fake

import (
	"fmt"
	"maps"
	"strconv"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const classifyingPlugin = `
---
apiVersion: extensions.istio.io/v1alpha1
kind: WasmPlugin
metadata: {name: attributegen}
spec:
  targetRefs: [%s]
  url: file://testdata/attributes.wasm
  phase: %s
---
apiVersion: telemetry.istio.io/v1
kind: Telemetry
metadata: {name: custom-tags}
spec:
  targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}]
  metrics:
  - providers: [{name: prometheus}]
    overrides:
    - match: {metric: REQUEST_COUNT, mode: CLIENT_AND_SERVER}
      tagOverrides:
        request_operation: {value: "filter_state['wasm.istio_operationId']"}
        response_code: {value: "filter_state['wasm.istio_responseClass']"}
`

// TestPluginClassifiesMetrics follows Istio's task for classifying metrics, with
// a module that makes the host calls of attributegen.
func TestPluginClassifiesMetrics(t *testing.T) {
	t.Parallel()
	for phase, target := range map[string]string{
		"AUTHN":             `{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}`,
		"STATS":             `{kind: Service, group: "", name: echo-v1}`,
		"UNSPECIFIED_PHASE": `{kind: Service, group: "", name: echo-v1}`,
	} {
		t.Run(phase, func(t *testing.T) {
			t.Parallel()
			m := Start(t, Options{Manifests: getOnlyPolicy + fmt.Sprintf(classifyingPlugin, target, phase)})
			m.RunFixtureLine(t, "await GET echo-v1:80/reviews/1 => 200")
			m.RunFixtureLine(t, "GET echo-v1:80/reviews/2 => 200")
			m.RunFixtureLine(t, "GET echo-v1:80/ratings => 200")
			m.RunFixtureLine(t, "POST echo-v1:80/reviews/1 => 403")
			want := map[string]int{"GetReview 2xx": 2, "unknown 2xx": 1, "unknown 4xx": 1}
			testutil.Eventually(t, "the requests to be classified", func() error {
				got := map[string]int{}
				for _, s := range m.metricSamples("istio_requests_total") {
					got[s["request_operation"]+" "+s["response_code"]] += testutil.Must(strconv.Atoi(s[""]))
				}
				delete(got, "unknown unknown") // before the plugin had started
				if !maps.Equal(got, want) {
					return fmt.Errorf("counts = %v, want %v", got, want)
				}
				return nil
			})
		})
	}
}
