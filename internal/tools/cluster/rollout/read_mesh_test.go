package rollout

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

// meshScript is a kubectl for which RULES, the cases of a shell's switch, come
// first. Service shop/cart uses a waypoint in namespace infra.
const meshScript = `
deny() { echo "Error from server (Forbidden): cannot list resource \"$1\" in API group \"$2\"" >&2; }
fail() { echo "$1" >&2; exit 1; }
object() { printf '{"apiVersion":"%s","kind":"%s","metadata":{"name":"%s","namespace":"%s"%s}%s}' "$@"; }
item() { case ",$kinds," in *",$1"[,.]*) shift; printf %s "$comma"; object "$@"; comma=, ;; esac; }
kinds=$(echo "$*" | grep -oE '[^ ]+ (-A|-n [a-z-]+)$' | cut -d' ' -f1)
case "$*" in
RULES
*"configmap"*) echo '{"data":{"mesh":"trustDomain: example.org"}}'; exit ;;
*" namespace "*) for name; do :; done; object v1 Namespace "$name" ""; exit ;;
esac
printf '{"items":['
case "$*" in *" -A"|*" -n shop")
	item namespaces v1 Namespace shop ""
	item services v1 Service cart shop ',"labels":{"istio.io/use-waypoint-namespace":"infra"}'
	item services v1 Service waypoint shop ',"labels":{"gateway.istio.io/managed":"istio.io-mesh-controller"}'
	item pods v1 Pod running shop ',"annotations":{"a":"db.pod.svc"}'
	item pods v1 Pod stopping shop ',"deletionTimestamp":"2026-01-01T00:00:00Z"'
	item pods v1 Pod finished shop '' ',"status":{"phase":"Succeeded"}'
	item deployments apps/v1 Deployment cart shop ',"annotations":{"a":"db.deployment.svc"}'
	item virtualservices networking.istio.io/v1 VirtualService v shop '' ',"spec":{"hosts":["a.web.svc"]}'
	item authorizationpolicies security.istio.io/v1 AuthorizationPolicy a shop '' ',"spec":{"provider":{"name":"opa"}}'
esac
echo ']}'
`

func TestReadMesh(t *testing.T) {
	t.Parallel()
	const unknown = `fail "the server doesn't have a resource type \"%s\"" ;;`
	const noPolicies = `*authorizationpolicies*" -A") deny authorizationpolicies security.istio.io; exit 1 ;;` + "\n"
	const noNamespaces = `*namespaces*" -A") deny namespaces; exit 1 ;;` + "\n"
	outputs := golden.NewCases(t, "admin")
	for name, rules := range map[string]string{
		"admin":                       "",
		"no mesh configuration":       `*configmap*) deny configmaps; exit 1 ;;`,
		"old Istio":                   `*trafficextensions*) ` + fmt.Sprintf(unknown, "trafficextensions"),
		"no Gateway API":              `*gateways.gateway*) ` + fmt.Sprintf(unknown, "gateways"),
		"optional kind":               `*deployments*" -A"|*deployments*" -n infra") deny deployments apps; exit 1 ;;`,
		"policies of some namespaces": noPolicies + `*authorizationpolicies*" -n infra") deny authorizationpolicies security.istio.io; exit 1 ;;`,
		"policies of each namespace":  noPolicies,
		"no list of namespaces":       noNamespaces + `*"namespace web") fail "(NotFound)" ;; *"namespace infra") deny namespaces; exit 1 ;;`,
		"outage":                      `*services,*" -A"|*" services -A") fail down ;;`,
		"outage in a namespace":       noPolicies + `*authorizationpolicies*" -n infra") fail down ;;`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			path := filepath.Join(t.TempDir(), "kubectl")
			testutil.NoError(t, os.WriteFile(path, []byte(strings.Replace(meshScript, "RULES", rules, 1)), 0o600))
			m, err := ReadMesh(t.Context(), kubectl.Command{"sh", path}, []string{"shop"}, false)
			if err != nil {
				outputs.Add(name, regexp.MustCompile(`^sh .* get `).ReplaceAllString(err.Error(), "error: ")+"\n")
				return
			}
			text := fmt.Sprintf("coverage: %+v\n", m.Coverage) + formatList("tried", m.Namespaces) + formatList("warning", m.Warnings)
			for _, raw := range m.Objects {
				var o kubeObject
				testutil.NoError(t, json.Unmarshal(raw, &o))
				text += strings.TrimSpace(fmt.Sprintln(objectKey(o.Kind, o.Metadata.Namespace, o.Metadata.Name),
					o.Metadata.Labels[useWaypointLabel]+stringAt(o.decode(), "data", "mesh"))) + "\n"
			}
			outputs.Add(name, text)
		})
	}
}
