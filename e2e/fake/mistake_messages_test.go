//go:build envoy

package fake

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	networking "istio.io/api/networking/v1alpha3"
	"istio.io/istio/pkg/config/schema/gvk"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/preflight"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/rollout"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// manifestOf returns a YAML document. id is NAMESPACE/NAME.
func manifestOf(apiVersion, kind, id, spec string) string {
	namespace, name, _ := strings.Cut(id, "/")
	return fmt.Sprintf("---\napiVersion: %s\nkind: %s\nmetadata: {name: %s, namespace: %s}\nspec: {%s}\n",
		apiVersion, kind, name, namespace, spec)
}

// A mistakeCase is an edit that makes the configuration invalid.
type mistakeCase struct {
	name string
	// valid, if set, is applied first, and makes echo respond with validStatus.
	valid       string
	validStatus int
	invalid     string
	// unvalidatedEdit changes the first rule of the VirtualService default/sale.
	// Istio's webhook would reject the result, but a cluster may lack that.
	unvalidatedEdit func(*networking.HTTPRoute)
	// source must start the message, and detail must occur exactly once.
	source, detail string
	// isNew is true if no earlier version can serve.
	isNew bool
	// isAccepted is true if Envoy accepts the value too. The edit then takes effect
	// without it, and status has a warning for each replica.
	isAccepted bool
	// needsModule is true if preflight, which runs no plugin, cannot see the mistake.
	needsModule bool
}

func mistakeCases() []mistakeCase {
	const (
		badHeader = `filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-discount, value: "50%"}]}}]`
		badRegex  = `matches: [{path: {type: RegularExpression, value: "/(("}}]`
		onEcho    = `targetRefs: [{kind: Service, group: "", name: echo}], `
		toEcho    = `route: [{destination: {host: echo.default.svc.cluster.local}}]`
	)
	route := func(kind, id, service, rule string) string {
		return manifestOf("gateway.networking.k8s.io/v1", kind, id, fmt.Sprintf(
			`parentRefs: [{group: "", kind: Service, name: %s}], rules: [{%s, backendRefs: [{name: %[1]s, port: 80}]}]`, service, rule))
	}
	virtualService := func(id, rule string) string {
		return manifestOf("networking.istio.io/v1", "VirtualService", id,
			`hosts: [echo.default.svc.cluster.local], http: [{`+rule+`, `+toEcho+`}]`)
	}
	action := func(rule string) string {
		return manifestOf("networking.istio.io/v1", "VirtualService", "default/sale",
			`hosts: [echo.default.svc.cluster.local], http: [{match: [{uri: {prefix: /old}}], `+rule+`}, {`+toEcho+`}]`)
	}
	script := func(end string) string {
		return manifestOf("extensions.istio.io/v1alpha1", "TrafficExtension", "default/teapot",
			onEcho+`lua: {inlineCode: 'function envoy_on_request(h) h:respond({[":status"] = "418"}, "") `+end+`'}`)
	}
	plugin := func(value string) string {
		return manifestOf("extensions.istio.io/v1alpha1", "WasmPlugin", "default/guard.v1",
			onEcho+`url: "file://testdata/short-config.wasm", failStrategy: FAIL_CLOSE, pluginConfig: {a: `+value+`}`)
	}
	const header, regex = "x-discount", "missing closing )"
	return []mistakeCase{
		{
			name:    "header in an HTTPRoute",
			invalid: route("HTTPRoute", "default/sale", "echo", badHeader),
			source:  "HTTPRoute default/sale",
			detail:  header,
		},
		{
			name:    "regular expression in an HTTPRoute",
			invalid: route("HTTPRoute", "default/sale", "echo", badRegex),
			source:  "HTTPRoute default/sale",
			detail:  regex,
		},
		{
			name:    "header in a VirtualService",
			invalid: virtualService("default/sale", `headers: {request: {set: {x-discount: "10% or 20%"}}}`),
			source:  "VirtualService default/sale",
			detail:  header,
		},
		{
			name:    "regular expression in a VirtualService",
			invalid: virtualService("default/sale", `name: shop.cart.0, match: [{uri: {regex: "/a"}}]`),
			unvalidatedEdit: func(r *networking.HTTPRoute) {
				r.GetMatch()[0].GetUri().MatchType = &networking.StringMatch_Regex{Regex: "/(("}
			},
			source: "VirtualService default/sale",
			detail: regex,
		},
		{
			name:       "rewrite with a group that does not exist",
			invalid:    action(`rewrite: {uriRegexRewrite: {match: "^/old/(.*)", rewrite: '/\2'}}, ` + toEcho),
			source:     "VirtualService default/sale",
			detail:     `/\2`,
			isAccepted: true,
		},
		{
			name:    "rewrite with a line break",
			invalid: action(`rewrite: {uri: "/new\n"}, ` + toEcho),
			source:  "VirtualService default/sale",
			detail:  `"/new\n"`,
		},
		{
			name:    "redirect code",
			invalid: action(`redirect: {uri: /new, redirectCode: 304}`),
			source:  "VirtualService default/sale",
			detail:  "redirectCode must be 301, 302, 303, 307 or 308, but is 304",
		},
		{
			name:    "redirect with a line break",
			invalid: action(`redirect: {authority: "shop.example\n"}`),
			source:  "VirtualService default/sale",
			detail:  `"shop.example\n"`,
		},
		{
			name:    "status of a direct response",
			invalid: action(`directResponse: {status: 200}`),
			unvalidatedEdit: func(r *networking.HTTPRoute) {
				r.GetDirectResponse().Status = 600
			},
			source: "VirtualService default/sale",
			detail: "but is 600",
		},
		{
			name:    "header in a GRPCRoute",
			invalid: route("GRPCRoute", "default/sale", "echo", badHeader),
			source:  "GRPCRoute default/sale",
			detail:  header,
		},
		{
			name: "second of two merged HTTPRoutes",
			invalid: route("HTTPRoute", "default/a", "echo", `matches: [{path: {type: Exact, value: /a}}]`) +
				route("HTTPRoute", "default/b.v2", "echo", badHeader),
			source: "HTTPRoute default/b.v2",
			detail: header,
		},
		{
			name: "rule with a name that another Service's route also has",
			invalid: route("HTTPRoute", "default/a", "echo-v1", "name: reads") +
				route("HTTPRoute", "default/b", "echo", "name: reads, "+badRegex),
			source: "HTTPRoute default/b",
			detail: regex,
		},
		{
			name: "EnvoyFilter for all Services",
			invalid: manifestOf("networking.istio.io/v1alpha3", "EnvoyFilter", "default/sale",
				`targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: waypoint}], configPatches: [{applyTo: VIRTUAL_HOST, `+
					`match: {context: SIDECAR_INBOUND}, patch: {operation: MERGE, value: {response_headers_to_add: [{header: {key: x-discount, value: "50%"}}]}}}]`),
			source: "an EnvoyFilter",
			detail: header,
		},
		{
			name:        "edited script",
			valid:       script("end"),
			validStatus: http.StatusTeapot,
			invalid:     script("edn"),
			source:      "TrafficExtension default/teapot",
			detail:      "expected",
		},
		{
			name:    "new script",
			invalid: script("edn"),
			source:  "TrafficExtension default/teapot",
			detail:  "expected",
			isNew:   true,
		},
		{
			name:    "script whose error quotes the word unsupported",
			invalid: script(`h:logInfo("unsupported type) end`),
			source:  "TrafficExtension default/teapot",
			detail:  "unfinished string",
			isNew:   true,
		},
		{
			name:        "plugin that rejects its configuration",
			valid:       plugin("b"),
			validStatus: http.StatusUnauthorized,
			invalid:     plugin("a-value-that-the-plugin-rejects"),
			source:      "WasmPlugin default/guard.v1",
			detail:      "rejected its configuration",
			needsModule: true,
		},
	}
}

// TestMistakeNamesItsObject checks that the commands report a mistake once, although
// the Service has several ports and the waypoint has two replicas.
func TestMistakeNamesItsObject(t *testing.T) {
	m := Start(t, Options{})
	adminAddr := adminAddress(t, m)
	for _, c := range mistakeCases() {
		t.Run(c.name, func(t *testing.T) {
			if c.valid != "" {
				m.Istiod.Apply(c.valid)
				awaitStatusOfEcho(t, m, c.validStatus)
			}
			applyUntilCleanup(t, m, c.invalid)
			if c.unvalidatedEdit != nil {
				store := m.Istiod.discoveryServer.Store()
				edited := store.Get(gvk.VirtualService, "sale", "default").DeepCopy()
				c.unvalidatedEdit(edited.Spec.(*networking.VirtualService).GetHttp()[0])
				_, err := store.Update(edited)
				testutil.NoError(t, err)
			}
			awaitMistake(t, m)
			k := kubectlForWaypoint(t, adminAddr, c.invalid)
			checkMessage := func(command, text string, times int) {
				t.Helper()
				t.Logf("%s:\n%s", command, text)
				if !strings.Contains(text, " "+c.source+": ") || strings.Count(text, c.detail) != times {
					t.Errorf("%s does not name %s and %q exactly %d time(s)", command, c.source, c.detail, times)
				}
				for _, word := range []string{"inbound", "main_internal", "~", " or HTTPRoute", " supported", "Envoy ", "action: none"} {
					if strings.Contains(text, word) {
						t.Errorf("%s says %q", command, word)
					}
				}
			}
			status := statusOfConfiguration(t, k)
			if c.isAccepted {
				checkMessage("status", status, 2)
			} else {
				checkMessage("status", status, 1)
			}
			if isWarning := strings.HasPrefix(status, "warn"); isWarning != c.isAccepted {
				t.Errorf("status only warns: %t, want %t", isWarning, c.isAccepted)
			}
			wantHeld := !c.isNew && !c.isAccepted

			state, err := rollout.ReadNamespace(t.Context(), k, installation.Options{Namespace: "default"})
			testutil.NoError(t, err)
			plan := state.PlanSwitch("waypoint", "registry.example/next", false)
			if wantHeld {
				checkMessage("switch", "unsafe: "+strings.Join(plan.Unsafe, "\n")+"\nto fix: "+strings.Join(plan.Fixes, "\n"), 1)
			} else if len(plan.Unsafe) > 0 {
				t.Errorf("switch stops although nothing is held: %q", plan.Unsafe)
			}

			if !c.needsModule {
				report, err := preflight.CheckCluster(t.Context(), preflight.ClusterOptions{Kubectl: k, Namespace: "default"})
				testutil.NoError(t, err)
				checkMessage("preflight", report.Text(), 1)
				if isHeld := strings.Contains(report.Text(), "still uses the last valid"); isHeld != wantHeld {
					t.Errorf("preflight says that requests are held: %t, want %t", isHeld, wantHeld)
				}
			}
		})
	}
}

// TestDocumentedMessageAboutMistake compares the manual's example with real output.
func TestDocumentedMessageAboutMistake(t *testing.T) {
	page := testutil.ReadFile(t, "../../docs/concepts/unsupported-configuration.md")
	page = strings.ReplaceAll(page, "shop", "default") // the waypoint's namespace
	_, route, _ := strings.Cut(page, "```yaml\n")
	route, _, _ = strings.Cut(route, "```")
	cart := manifestOf("v1", "Service", "default/cart",
		"clusterIP: 10.96.0.99, selector: {app: echo}, ports: [{name: http, port: 80, targetPort: 8080}]")
	m := Start(t, Options{Manifests: route + cart})
	route = strings.Replace(route, `"20"`, `"50%"`, 1)
	m.Istiod.Apply(route)
	awaitMistake(t, m)
	got := statusOfConfiguration(t, kubectlForWaypoint(t, adminAddress(t, m), route))
	if !strings.Contains(page, "```text\n"+got+"```") {
		t.Errorf("the page does not show this output of waypoint status:\n%s", got)
	}
}

func awaitStatusOfEcho(t *testing.T, m *Mesh, want int) {
	t.Helper()
	testutil.Eventually(t, "the valid version to serve", func() error {
		status, err := m.newKeepAliveClient("sleep", "10.96.0.10:80", false).get("/")
		if err == nil && status != want {
			return fmt.Errorf("got %d, want %d", status, want)
		}
		return err
	})
}

// applyUntilCleanup applies manifests, and deletes them at the end of the test.
func applyUntilCleanup(t *testing.T, m *Mesh, manifests string) {
	m.Istiod.Apply(manifests)
	t.Cleanup(func() {
		m.Istiod.Delete(manifests)
		testutil.WaitFor(t, "the problems to end", func() bool { return len(m.Waypoint.Problems().ListActiveProblems()) == 0 })
	})
}

func awaitMistake(t *testing.T, m *Mesh) {
	t.Helper()
	testutil.WaitFor(t, "the proxy to report a mistake", func() bool {
		for _, p := range m.Waypoint.Problems().ListActiveProblems() {
			if len(p.Mistakes) > 0 || p.Kind == problems.ConfigPartlySupported {
				return m.Waypoint.ConfigSettled()
			}
		}
		return false
	})
}

// statusOfConfiguration returns the lines of "waypoint status" that complain about
// the configuration.
func statusOfConfiguration(t *testing.T, k kubectl.Command) (text string) {
	t.Helper()
	report, err := rollout.Status(t.Context(), k, "default", "waypoint")
	testutil.NoError(t, err)
	marks := map[rollout.CheckResult]string{rollout.Warning: "warn", rollout.Failed: "NO"}
	for _, c := range report.Checks {
		if c.Name == "configuration" && c.Result != rollout.Passed {
			text += fmt.Sprintf("%-4s %s\n     hint: %s\n", marks[c.Result], c.Message, c.Hint)
		}
	}
	return text
}

// kubectlForWaypoint returns a kubectl that shows the routes in manifests, and a
// waypoint with two pods, which both have the admin port at adminAddr.
func kubectlForWaypoint(t *testing.T, adminAddr, manifests string) kubectl.Command {
	t.Helper()
	const gateway = `{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"waypoint","namespace":"default"},
		"spec":{"gatewayClassName":"istio-waypoint"}}`
	const pod = `{"kind":"Pod","apiVersion":"v1","metadata":{"name":%q,"namespace":"default","labels":{"gateway.networking.k8s.io/gateway-name":"waypoint"}},
		"spec":{"containers":[{"name":"istio-proxy","image":"registry.example/waypoint"}]},
		"status":{"phase":"Running","containerStatuses":[{"name":"istio-proxy","state":{"running":{}}}],"conditions":[{"type":"Ready","status":"True"}]}}`
	pods := fmt.Sprintf(pod+","+pod, "waypoint-a", "waypoint-b")
	routes := map[string][]string{}
	for document := range strings.SplitSeq(manifests, "---\n") {
		var object struct{ Kind string }
		testutil.NoError(t, yaml.Unmarshal([]byte(document), &object))
		text, err := yaml.YAMLToJSON([]byte(document))
		testutil.NoError(t, err)
		routes[object.Kind] = append(routes[object.Kind], string(text))
	}
	return kubectltest.Script(t, fmt.Sprintf(`items() { printf '{"items":[%%s]}' "$1"; }
case "$*" in
*port-forward*) echo 'Forwarding from %s -> 15000'; exec sleep 600 ;;
*" pods,services,"*) items '%s,%s' ;;
*" gateways.gateway.networking.k8s.io "*) items '%[2]s' ;;
*gateway-name*) items '%[3]s' ;;
*" httproutes.gateway.networking.k8s.io -n default"*) items '%s' ;;
*" grpcroutes.gateway.networking.k8s.io -n default"*) items '%s' ;;
*" virtualservices.networking.istio.io/sale -n default"*) printf '%%s' '%s' ;;
*) items ;;
esac`, adminAddr, gateway, pods, strings.Join(routes["HTTPRoute"], ","), strings.Join(routes["GRPCRoute"], ","),
		strings.Join(routes["VirtualService"], ",")))
}
