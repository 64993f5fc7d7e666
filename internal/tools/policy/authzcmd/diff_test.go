package authzcmd

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// sampleSize returns short if the tests run with -short, and full otherwise.
func sampleSize(short, full int) int {
	if testing.Short() {
		return short
	}
	return full
}

// runForStdout runs "waypoint authz" with args and returns its standard output
// and exit code. It logs any error.
func runForStdout(t *testing.T, args ...string) (string, int) {
	t.Helper()
	var out, rest bytes.Buffer
	c := Command()
	c.SilenceErrors = true
	c.SilenceUsage = true
	c.SetArgs(args)
	c.SetOut(&out)
	c.SetErr(&rest)
	err := c.Execute()
	var code exitStatus
	switch {
	case err == nil:
		return out.String(), exitOK
	case errors.As(err, &code):
		return out.String(), int(code)
	}
	t.Logf("%v: %v%s", args, err, rest.String())
	return out.String(), exitError
}

// TestDiffAgreesWithCheck verifies that check confirms the old and the new
// decision of every change that diff reports, so that the printed commands
// reproduce the changes.
func TestDiffAgreesWithCheck(t *testing.T) {
	t.Chdir(t.TempDir())
	write := func(name, text string) {
		testutil.WriteFile(t, name, text)
	}
	const head = `
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec: {ports: [{name: http, port: 80}, {name: tcp, port: 5432}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: tokens, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  jwtRules: [{issuer: "https://issuer", jwksUri: "https://issuer/keys"}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-admin, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  action: DENY
  rules:
  - to: [{operation: {paths: ["/admin*"]}}]
    when: [{key: destination.port, values: ["80"]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: all, namespace: shop}
spec:
  targetRefs: [{kind: Service, group: "", name: cart}]
  rules:
`
	write("old dir/p.yaml", head+`
  - from: [{source: {principals: [cluster.local/ns/a/sa/x]}}]
    to: [{operation: {methods: [GET], hosts: [cart]}}]
  - from: [{source: {ipBlocks: [10.0.0.0/8]}}]
    to: [{operation: {ports: ["5432"]}}]
  - from: [{source: {requestPrincipals: ["https://issuer/ann"]}}]
  - when: [{key: "request.headers[x-team]", values: ["it's"]}]
`)
	write("new/p.yaml", head+`
  - from: [{source: {serviceAccounts: [a/x]}}]
    to: [{operation: {methods: [GET, POST], hosts: [cart, "cart:*"]}}]
  - from: [{source: {ipBlocks: [10.0.0.0/9], notNamespaces: [b]}}]
    to: [{operation: {ports: ["5432"]}}]
  - from: [{source: {requestPrincipals: ["https://issuer/*"]}}]
  - when: [{key: "request.headers[x-team]", values: ["it's", "o*"], notValues: [ops]}, {key: "request.auth.claims[groups]", notValues: [bad]}]
`)
	out, code := runForStdout(t, "diff", "old dir", "new", "-o", "json")
	if code != exitDenied {
		t.Fatalf("exit code = %d, want %v; output: %s", code, exitDenied, out)
	}
	var report struct {
		Differences []struct {
			Targets  []string
			Protocol string
			Changes  []struct {
				Before, After struct{ Verdict string }
				Flags         []string
			}
		}
	}
	testutil.NoError(t, json.Unmarshal([]byte(out), &report))
	protocols, changes := []string{}, 0
	for _, d := range report.Differences {
		protocols = append(protocols, d.Protocol)
		for _, c := range d.Changes {
			changes++
			for _, side := range []struct{ files, verdict string }{
				{"old dir", c.Before.Verdict}, {"new", c.After.Verdict},
			} {
				want := map[string]int{"ALLOWED": exitOK, "DENIED": exitDenied}[side.verdict]
				got, code := runForStdout(t,
					append([]string{"check", "-f", side.files, "--for", d.Targets[0]}, c.Flags...)...)
				if code != want {
					t.Errorf("check of %s with %s = %s, want diff's verdict %s",
						side.files, strings.Join(c.Flags, " "), got, side.verdict)
				}
			}
		}
	}
	if !slices.Equal(protocols, []string{"HTTP", "TCP"}) || changes < 5 {
		t.Errorf("diff covers %v with %d changes, want HTTP and TCP with at least 5: %s", protocols, changes, out)
	}
}

// TestDiffComparesEachOverlay verifies that a repository with several variants
// is compared variant by variant, and that identical changes are reported once.
func TestDiffComparesEachOverlay(t *testing.T) {
	policy := func(name, client string) string {
		return "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: " + name +
			", namespace: shop}\nspec:\n" +
			"  targetRefs: [{kind: Service, group: \"\", name: cart}]\n  rules: [{from: [{source: {namespaces: [" +
			client + "]}}]}]\n"
	}
	dir := t.TempDir()
	for file, text := range map[string]string{
		"before/base.yaml": policy("shared", "web"), "after/base.yaml": policy("shared", "jobs"),
		"before/prod/p.yaml": policy("own", "a"), "after/prod/p.yaml": policy("own", "a"),
		"before/test/p.yaml": policy("own", "b"), "after/test/p.yaml": policy("own", "b"),
	} {
		file = filepath.Join(dir, file)
		err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o750), os.WriteFile(file, []byte(text), 0o600))
		testutil.NoError(t, err)
	}
	out, code := runForStdout(t, "diff", filepath.Join(dir, "before"), filepath.Join(dir, "after"), "-o", "markdown")
	if code != exitDenied {
		t.Errorf("exit code = %d, want %d", code, exitDenied)
	}
	if want := "# With prod, test\n"; !strings.HasPrefix(out, want) {
		t.Errorf("output does not start with %q:\n%s", want, out)
	}
	if n := strings.Count(out, "### Gains access"); n != 1 {
		t.Errorf("output has %d sections about gained access, want 1:\n%s", n, out)
	}
	// An old input without overlays has one variant, which is compared with
	// each new overlay.
	out, code = runForStdout(t, "diff", filepath.Join(dir, "before", "base.yaml"), filepath.Join(dir, "after"))
	if code != exitDenied {
		t.Errorf("old input without overlays: exit code = %d, want %d", code, exitDenied)
	}
	if want := "with prod:\n"; !strings.HasPrefix(out, want) {
		t.Errorf("old input without overlays: output does not start with %q:\n%s", want, out)
	}
	for _, want := range []string{"\nwith test:\n", "shop/own was added"} {
		if !strings.Contains(out, want) {
			t.Errorf("old input without overlays: output does not contain %q:\n%s", want, out)
		}
	}
}

// waypointMeshYAML defines a Service with a waypoint, and a sidecar client that
// bypasses the waypoint. allowOnlyWaypointYAML adds a policy that allows only
// the waypoint to connect to the Service's pods.
const (
	waypointMeshYAML = `
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: waypoint, namespace: shop}
spec: {gatewayClassName: istio-waypoint}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec: {selector: {}, template: {metadata: {labels: {app: cart}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: front, namespace: web}
spec: {selector: {}, template: {spec: {serviceAccountName: front, containers: [{name: istio-proxy}]}}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec: {targetRefs: [{kind: Service, group: "", name: cart}], rules: [{}]}
`
	allowOnlyWaypointYAML = `---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: only-waypoint, namespace: shop}
spec: {selector: {matchLabels: {app: cart}}, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/waypoint]}}]}]}
`
)

// TestDiffCoversClientsThatBypassWaypoint adds a policy that allows connections
// to the pods only from the waypoint. Clients that use the waypoint are
// unaffected, but clients that connect directly are now denied. The test
// verifies that "authz diff" reports this change.
func TestDiffCoversClientsThatBypassWaypoint(t *testing.T) {
	dir := t.TempDir()
	before, after := filepath.Join(dir, "before.yaml"), filepath.Join(dir, "after.yaml")
	err := errors.Join(os.WriteFile(before, []byte(waypointMeshYAML), 0o600),
		os.WriteFile(after, []byte(waypointMeshYAML+allowOnlyWaypointYAML), 0o600))
	testutil.NoError(t, err)
	out, code := runForStdout(t, "diff", before, after)
	if code != exitDenied {
		t.Errorf("exit code = %d, want %d", code, exitDenied)
	}
	for _, want := range []string{
		"1 decision change found", "ALLOWED -> DENIED", "from cluster.local/ns/web/sa/front",
	} {
		if !strings.Contains(out, want) {
			t.Errorf("output does not contain %q:\n%s", want, out)
		}
	}
}

func TestDiffNamesValuesInEveryFormat(t *testing.T) {
	allow := func(operation string) string {
		return policyYAML("p", cartTargetRef+", rules: [{to: [{operation: {"+operation+"}}]}]")
	}
	files := diffSides(allow("methods: [GET], paths: [/healthz]"), allow("methods: [GET, HEAD, DELETE], paths: [/healthz, /admin/*]"))
	for _, format := range []string{"text", "markdown", "json"} {
		runCommandCases(t, []commandCase{
			{format, files, "diff a.yaml b.yaml -o " + format, exitDenied, "/admin/*"},
			{format, files, "diff b.yaml a.yaml -o " + format, exitDenied, "DELETE"},
		})
	}
}

func TestDiffIgnoresValuesOfTheApplication(t *testing.T) {
	edit := func(values string) map[string]string {
		files := map[string]string{"a/dev/cart.yaml": "mesh: true\nport: 80\nconfig: {A: b}", "b/dev/cart.yaml": values}
		for _, side := range []string{"a/", "b/"} {
			files[side+"policy.yaml"] = policyYAML("p", cartTargetRef)
			files[side+"cart/Chart.yaml"] = "apiVersion: v2\nname: cart\nversion: 1.0.0"
			files[side+"cart/templates/pod.yaml"] = "kind: Pod\nmetadata:\n  labels:\n    sidecar.istio.io/inject: {{ .Values.mesh }}"
			files[side+"cart/templates/service.yaml"] = "kind: Service\nspec:\n  ports:\n  - port: {{ .Values.port }}"
			files[side+"cart/templates/settings.yaml"] = "kind: ConfigMap\ndata: {{ toJson .Values.config }}"
		}
		return files
	}
	runCommandCases(t, []commandCase{
		{"setting", edit("mesh: true\nport: 80\nconfig: {A: b, C: d}"), "diff a b -v", exitOK, "cart.yaml"},
		{"its file is counted", edit("mesh: true\nport: 80\nconfig: {A: c}"), "diff a b", exitOK, "the mesh: 1 file (use -v"},
		{"injection", edit("mesh: false\nport: 80\nconfig: {A: b}"), "diff a b", exitError, "cart.yaml"},
		{"port", edit("mesh: true\nport: 81\nconfig: {A: b}"), "diff a b", exitError, "cart.yaml"},
	})
}
