//go:build unix

package cli

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/conformance"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// edgeMesh returns a namespace shop that uses the waypoint edge in the namespace
// home, which a Service of the namespace other uses too.
func edgeMesh(home string) []string {
	labels := "labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: edge, istio.io/use-waypoint-namespace: " + home + "}"
	const service = `{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: %s},
  spec: {clusterIP: %s, selector: {app: cart}, ports: [{name: http, port: 80}, {name: http-admin, port: 81}]}}`
	return []string{
		"{apiVersion: v1, kind: Namespace, metadata: {name: shop, " + labels + "}}",
		"{apiVersion: v1, kind: Namespace, metadata: {name: other, " + labels + "}}",
		fmt.Sprintf(service, "shop", "10.0.0.1"),
		fmt.Sprintf(service, "other", "10.0.0.2"),
		`{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: api, namespace: shop},
  spec: {hosts: [example.com, api.example.com], addresses: [10.0.0.3], ports: [{name: http, number: 80, protocol: HTTP}]}}`,
		`{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: ` + home + `},
  spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}]}}`,
		`{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: read, namespace: ` + home + `},
  spec: {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: edge}], rules: [{to: [{operation: {methods: [GET], ports: ["80", "81"]}}]}]}}`,
	}
}

// plannedAddresses returns the addresses that the plan in out sends requests to.
func plannedAddresses(out string) string {
	var all []string
	for _, m := range regexp.MustCompile(`"address": "(.*)"`).FindAllStringSubmatch(out, -1) {
		all = append(all, m[1])
	}
	slices.Sort(all)
	return strings.Join(slices.Compact(all), " ")
}

func TestServiceNameForms(t *testing.T) {
	file := filepath.Join(t.TempDir(), "mesh.yaml")
	testutil.NoError(t, os.WriteFile(file, []byte("---\n"+strings.Join(edgeMesh("shop"), "\n---\n")), 0o600))
	for want, names := range map[string][]string{
		"10.0.0.1:80 10.0.0.1:81": {"Service/shop/cart", "shop/cart", "svc/cart", "cart", "cart.shop", "cart.shop.svc.cluster.local"},
		"10.0.0.1:81":             {"Service/shop/cart:81", "cart:81", "cart.shop:81", "cart.shop.svc.cluster.local:81"},
		"10.0.0.3:80":             {"ServiceEntry/shop/api", "example.com", "api.example.com:80"},
	} {
		for _, name := range names {
			run := func(command string) string {
				args := strings.Fields(command + " " + name + " -n shop")
				for i := range args {
					args[i] = strings.Replace(args[i], "FILE", file, 1)
				}
				out, code := runCommand(t, args...)
				if code != 0 {
					t.Errorf("%s %s exited with %d:\n%s", command, name, code, out)
				}
				return out
			}
			for _, flag := range []string{"--send-all --for", "--probe"} {
				if got := plannedAddresses(run("conformance -f FILE --dry-run -o json " + flag)); got != want {
					t.Errorf("conformance %s %s sends to %q, want %q", flag, name, got, want)
				}
			}
			run("authz check FILE --source shop/web --port " + want[len(want)-2:] + " --for")
			run("authz diff FILE FILE --for")
			run("authz convert FILE --for")
		}
	}
	for names, want := range map[string]string{"cart:82": "has no port 82", "cart,typo": "Service/shop/typo"} {
		if out, _ := runCommand(t, "conformance", "-f", file, "-n", "shop", "--dry-run", "--for", names); !strings.Contains(out, want) {
			t.Errorf("conformance --for %s printed %q, want %q", names, out, want)
		}
	}
}

func TestConformanceSelectsWaypoint(t *testing.T) {
	for home, want := range map[string]string{
		"shop":  "10.0.0.1:80 10.0.0.1:81 10.0.0.2:80 10.0.0.2:81 10.0.0.3:80",
		"infra": "10.0.0.1:80 10.0.0.1:81 10.0.0.3:80", // not the other users of a shared waypoint
	} {
		list := func(text string) []byte {
			items := slices.DeleteFunc(edgeMesh(home), func(o string) bool { return !strings.Contains(o, text) })
			return testutil.Must(yaml.YAMLToJSON([]byte("{apiVersion: v1, kind: List, items: [" + strings.Join(items, ",") + "]}")))
		}
		script := fmt.Sprintf(`case "$*" in
*"-n %s -o jsonpath={.items"*) echo edge ;;
*"get serviceaccounts"*) echo shop/web ;;
*"get namespaces -o json") echo '%s' ;;
*" namespace shop") echo '%s' ;;
*services*"-n shop") echo '%s' ;;
*gateways*"-n infra") echo '%s' ;;
*) echo '%s' ;;
esac`, home, list(""), testutil.Must(yaml.YAMLToJSON([]byte(edgeMesh(home)[0]))),
			list(", namespace: shop"), list(", namespace: infra"), list("nothing"))
		file := filepath.Join(t.TempDir(), "kubectl")
		testutil.NoError(t, os.WriteFile(file, []byte(script), 0o600))
		out, code := runCommand(t, "conformance", "-n", "shop", "--send-all", "--dry-run", "-o", "json", "--kubectl", "sh,"+file)
		if got := plannedAddresses(out); code != 0 || got != want || !strings.Contains(out, `"gateway": "`+home+`/edge"`) {
			t.Errorf("waypoint in %s: exit code %d and addresses %q, want 0 and %q:\n%.1000s", home, code, got, want, out)
		}
	}
}

func TestConformanceRejectsInvalidFlags(t *testing.T) {
	for args, want := range map[string]string{
		"-f none.yaml --limit -1":        "must not be negative",
		"-f none.yaml --istio 1.20":      "must be 1.24 or later",
		"matrix edge -n a --istio newer": "invalid Istio version",
		`matrix edge -n a"b`:             "invalid namespace",
	} {
		if out, code := runCommand(t, strings.Fields("conformance "+args)...); code != 2 || !strings.Contains(out, want) {
			t.Errorf("conformance %s exited with %d and printed %q, want 2 and %q", args, code, out, want)
		}
	}
}

// conformanceDump has the filter chain of cart:80 in edgeMesh, without any rule.
const conformanceDump = `{"name": "main_internal", "filter_chains": [{"name": "inbound-vip|80|http|cart.shop.svc.cluster.local",
  "filters": [{"typed_config": {"@type": "x/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager"}}]}]}`

func TestConformanceKeepsRulesIfRequestsCannotBeSent(t *testing.T) {
	dir := t.TempDir()
	mesh, dump := filepath.Join(dir, "mesh.yaml"), filepath.Join(dir, "dump.json")
	testutil.WriteFile(t, mesh, "---\n"+strings.Join(edgeMesh("shop"), "\n---\n"))
	testutil.WriteFile(t, dump, conformanceDump)
	out, code := runCommand(t, "conformance", "-n", "shop", "-f", mesh, "--config-dump", dump, "--for", "cart:80", "--path", "/",
		"--kubectl", "false")
	for _, want := range []string{"rules allow more than the policies", "Requests could not be sent", "Result: failed"} {
		if code != 1 || !strings.Contains(out, want) {
			t.Errorf("conformance exited with %d and printed\n%s\nwant 1 and %q", code, out, want)
		}
	}
}

func TestConformanceBesideAnotherWaypoint(t *testing.T) {
	const objects = `
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient}}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: waypoint}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: own}, spec: {gatewayClassName: istio-waypoint}}
---
{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: closed}, spec: {targetRefs: [{kind: Service, name: cart}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, labels: {%s}}, spec: {clusterIP: 10.0.0.1, ports: [{name: http, port: 80}]}}
`
	dir := t.TempDir()
	mesh, dump := filepath.Join(dir, "mesh.yaml"), filepath.Join(dir, "dump.json")
	testutil.WriteFile(t, dump, `{"name": "main_internal", "filter_chains": [{"name": "direct-tcp"}]}`)
	for _, test := range []struct {
		labels, args string
		code         int
		want         string
	}{
		{"istio.io/use-waypoint: own", "waypoint", 2, "run:\n  waypoint conformance own -n shop"},
		{"istio.io/use-waypoint: own", "waypoint --path /", 2, "shop/closed: it is enforced by the waypoint shop/own"},
		{"istio.io/use-waypoint: typo", "waypoint", 2, "1 policy is not enforced"},
		{"istio.io/use-waypoint: waypoint, istio.io/use-waypoint-canary: own", "own --path / --dry-run", 0, "Service/shop/cart"},
	} {
		testutil.WriteFile(t, mesh, "---"+fmt.Sprintf(objects, test.labels))
		args := append(strings.Fields("conformance -n shop "+test.args), "-f", mesh, "--config-dump", dump)
		if out, code := runCommand(t, args...); code != test.code || !strings.Contains(out, test.want) {
			t.Errorf("%s with %s exited with %d and printed\n%s\nwant %d and %q", test.args, test.labels, code, out, test.code, test.want)
		}
	}
}

func TestConformanceNamesReplacedPod(t *testing.T) {
	const pods = `{"items": [{"metadata": {"name": "new"}, "status": {"phase": "Running"}}]}`
	cluster := &conformance.KubeCluster{Kubectl: kubectltest.Script(t, "echo '"+pods+"'")}
	for pod, isReplaced := range map[string]bool{"old": true, "new": false} {
		dumps := []conformance.DumpSource{{Name: pod, IsPod: true}}
		err := new(conformanceFlags).findReplacedPod(t.Context(), cluster, dumps)
		if (err != nil) != isReplaced {
			t.Errorf("findReplacedPod(%s) = %v, want an error: %t", pod, err, isReplaced)
		}
	}
}
