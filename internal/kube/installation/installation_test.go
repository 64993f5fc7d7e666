package installation

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
)

func TestDiscover(t *testing.T) {
	const (
		waypointPods = "pods -n shop -l gateway.networking.k8s.io/gateway-name"
		// The first pod belongs to another Gateway and another revision.
		revisionedPods = `{"items":[
{"metadata":{"labels":{"gateway.networking.k8s.io/gateway-name":"other"},"annotations":{"istio.io/rev":"old"}}},
{"metadata":{"labels":{"gateway.networking.k8s.io/gateway-name":"waypoint"},"annotations":{"istio.io/rev":"asm-1-27"}},
 "spec":{"containers":[{"name":"istio-proxy","env":[{"name":"TRUST_DOMAIN","value":"corp.example"},
 {"name":"CA_ADDR","value":"csr.cert-manager.svc:443"},
 {"name":"PROXY_CONFIG","value":"{\"discoveryAddress\":\"istiod-asm-1-27.mesh.svc:15012\"}"}]}]}}]}`
		mesh = `{"data":{"mesh":"rootNamespace: policies\ntrustDomain: corp.example"}}`
		none = `{"items":[]}`
	)
	istiod := func(namespace, image string) string {
		return `{"items":[{"status":{"phase":"Failed"}},{"metadata":{"name":"istiod-0","namespace":"` + namespace +
			`"},"spec":{"containers":[{"name":"discovery","image":"` + image + `"}]},"status":{"phase":"Running"}}]}`
	}
	for _, c := range []struct {
		name    string
		outputs map[string]string
		want    string // Service, namespace, tag, version, root namespace, trust domain, whether both were read
	}{
		{"default", map[string]string{
			waypointPods: none,
			"app=istiod,istio.io/rev=default --all-namespaces": istiod("istio-system", "docker.io/istio/pilot:1.24.6"),
			"configmap istio -n istio-system":                  `{"data":{"mesh":"{}"}}`,
		}, `istiod istio-system "" "1.24.6" istio-system cluster.local true true`},
		{"revision from the pods", map[string]string{
			waypointPods: revisionedPods,
			"app=istiod,istio.io/rev=asm-1-27 -n mesh": istiod("mesh", "hub:5000/pilot:v1.27.3-distroless@sha256:1a"),
			"configmap istio-asm-1-27 -n mesh":         mesh,
		}, `istiod-asm-1-27 mesh "" "1.27.3" policies corp.example true true`},
		{"tag on the namespace", map[string]string{
			waypointPods:     none,
			"namespace shop": `{"metadata":{"labels":{"istio.io/rev":"prod"}}}`,
			"app=istiod,istio.io/rev=prod --all-namespaces":     none,
			"istio.io/tag=prod":                                 `{"items":[{"metadata":{"labels":{"istio.io/rev":"asm-1-27"}}}]}`,
			"app=istiod,istio.io/rev=asm-1-27 --all-namespaces": istiod("mesh", "a/pilot:1.27.9"),
			"configmap istio-asm-1-27 -n mesh":                  mesh,
		}, `istiod-asm-1-27 mesh "prod" "1.27.9" policies corp.example true true`},
		{"image without a version", map[string]string{
			waypointPods: revisionedPods,
			"app=istiod,istio.io/rev=asm-1-27 -n mesh": istiod("mesh", "a/pilot:latest"),
			"configmap istio-asm-1-27 -n mesh":         mesh,
		}, `istiod-asm-1-27 mesh "" "" policies corp.example false true`},
		{
			"access to one namespace", map[string]string{waypointPods: revisionedPods},
			`istiod-asm-1-27 mesh "" "" mesh corp.example false false`,
		},
		{"no access", nil, `istiod istio-system "" "" istio-system cluster.local false false`},
	} {
		i := Discover(t.Context(), kubectltest.Fake(t, c.outputs), Options{Namespace: "shop", Gateway: "waypoint"})
		got := fmt.Sprintf("%s %s %q %q %s %s %t %t", i.Service(), i.Namespace, i.Tag, i.Version, i.RootNamespace,
			i.TrustDomain, i.VersionErr == nil, i.MeshErr == nil)
		if got != c.want {
			t.Errorf("%s: Discover() = %s, want %s (errors: %v; %v)", c.name, got, c.want, i.VersionErr, i.MeshErr)
		}
	}
}
