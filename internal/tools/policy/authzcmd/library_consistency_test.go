package authzcmd

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/authztest"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// cartMesh has a Service whose requests pass through one proxy: a waypoint or a
// sidecar, depending on the labels of the Namespace.
const cartMesh = `apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {%s}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: "trustDomain: %s"}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cart, namespace: shop, labels: {app: cart}}
spec: {containers: [{name: cart, image: cart}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: l7, namespace: shop}
spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}
`

// TestLibraryAgreesWithCheck gives generated policies and requests to every entry
// point. It avoids the differences that docs/guides/enforce-policies-in-go.md lists.
func TestLibraryAgreesWithCheck(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(1, 2))
	pick := func(all ...string) string { return all[r.IntN(len(all))] }
	file, cases := filepath.Join(t.TempDir(), "mesh.yaml"), filepath.Join(t.TempDir(), "cases.yaml")
	log := slog.New(slog.DiscardHandler)
	counts := map[bool]int{}
	for i := range sampleSize(60, 400) {
		labels := "istio-injection: enabled"
		targets := []string{"shop|selector: {matchLabels: {app: cart}},", "shop|", "istio-system|"}
		if i%2 == 0 {
			labels = "istio.io/dataplane-mode: ambient, istio.io/use-waypoint: l7"
			targets = []string{
				"shop|targetRefs: [{kind: Service, name: cart}],",
				"shop|targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: l7}],",
				"istio-system|targetRefs: [{kind: GatewayClass, group: gateway.networking.k8s.io, name: istio-waypoint}],",
			}
		}
		domain := pick("cluster.local", "example.org")
		text := fmt.Sprintf(cartMesh, labels, domain)
		for n := range 1 + r.IntN(3) {
			namespace, target, _ := strings.Cut(pick(targets...), "|")
			targets = append(targets, "other|")
			text += fmt.Sprintf("---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p%d, namespace: %s}\n"+
				"spec: {%s action: %s, rules: [{from: [{source: {%s}}], to: [{operation: {%s}}]}]}\n",
				n, namespace, target, pick("ALLOW", "DENY"),
				pick("namespaces: [web]", "notNamespaces: [web]", "principals: [cluster.local/ns/web/sa/front]", "serviceAccounts: [web/front]"),
				pick("methods: [GET]", "notMethods: [GET]", `paths: ["/a/{**}"]`, `notPaths: ["*.js"]`, "hosts: [cart]"))
		}
		testutil.WriteFile(t, file, text)
		method, path := pick("GET", "POST"), pick("/a/b", "/a/%5Bid%5D.js", "/b?c")
		client := fmt.Sprintf(pick("%s/%s", "sa/%s/%s", "ns/%s/sa/%s", "system:serviceaccount:%s:%s",
			domain+"/ns/%s/sa/%s", "spiffe://"+domain+"/ns/%s/sa/%s"), pick("web", "web", "jobs"), "front")
		out, code := runForStdout(t, "explain", "-f", file, "--for", "Service/shop/cart",
			"--source", client, "--method", method, "--path", path, "--host", "cart")
		_, checkCode := runForStdout(t, "check", "-f", file, "--for", "Service/shop/cart",
			"--source", client, "--method", method, "--path", path, "--host", "cart")
		if code == exitError || checkCode == exitError {
			t.Fatalf("the command failed: %s\n%s", out, text)
		}
		want := checkCode == exitOK
		counts[want]++

		options := policyfile.Options{For: "Service/shop/cart", Labels: map[string]string{"app": "cart"}, Log: log}
		loaded := testutil.Must(options.Load(file))
		set := testutil.Must(manifest.Load([]string{file}, manifest.Options{}))
		typed := options
		typed.MeshConfig = set.MeshConfig
		if i%2 == 0 {
			// Compile does not see the Namespace, whose label names the waypoint.
			typed.Waypoint = "l7"
		}
		request := &authz.Request{HTTP: true, Method: method, Path: path, Authority: "cart"}
		testutil.NoError(t, request.SetIdentity(client))
		response := httptest.NewRecorder()
		server := httpauthz.Options{Log: log, Identity: func(*http.Request) (string, error) { return client, nil }}
		server.Middleware(http.NotFoundHandler(), loaded).ServeHTTP(response, httptest.NewRequest(method, "http://cart"+path, nil))
		for name, got := range map[string]bool{
			"Load":       loaded.Decide(request).Allowed,
			"Compile":    testutil.Must(typed.Compile(set.IstioPolicies())).Decide(request).Allowed,
			"Middleware": response.Code == http.StatusNotFound,
		} {
			if got != want {
				t.Errorf("%s: allowed = %v, want %v", name, got, want)
			}
		}
		_, rules, _ := strings.Cut(loaded.Explain(request).String(), "\n")
		for line := range strings.Lines(rules) {
			if !strings.Contains(out, strings.TrimSpace(line)) {
				t.Errorf("Explain() has the line %q, which the command does not print", line)
			}
		}
		testutil.WriteFile(t, cases, fmt.Sprintf("cases: [{name: it, for: shop/cart, host: cart, from: %q, to: %q, expect: %s}]",
			client, method+" "+path, map[bool]string{true: "allow", false: "deny"}[want]))
		authztest.Run(t, file, cases)
		authztest.Middleware{Policies: options}.Run(t, file, cases)
		if t.Failed() {
			t.Fatalf("%s %s from %s:\n%s\n%s", method, path, client, out, text)
		}
	}
	if min(counts[true], counts[false]) < 10 {
		t.Errorf("decisions = %v, want at least 10 of each", counts)
	}
}
