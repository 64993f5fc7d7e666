package authzcmd

import (
	"encoding/json"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestDiffFailsOnlyWithEvidenceOfTheMesh(t *testing.T) {
	deny := policyYAML("deny", cartSelector+denyAdminSpec)
	mesh := map[string]string{"m.yaml": sidecarMesh(), "p.yaml": deny}
	edit := func(name, before, after string) map[string]string {
		return commit(mergeFiles(mesh, oneFile(name, before)), oneFile(name, after))
	}
	repair := func(broken string, others map[string]string) map[string]string {
		return commit(mergeFiles(mergeFiles(mesh, others), oneFile("p.yaml", broken)), oneFile("p.yaml", deny))
	}
	misspelled := strings.Replace(deny, "paths", "path", 1)
	application := func(labels string) string {
		return objectYAML("argoproj.io/v1alpha1", "Application", "argocd/board", "",
			"source: {chart: board}, syncPolicy: {managedNamespaceMetadata: {labels: {"+labels+"}}}")
	}
	const diff, closed = "diff a b", "ALLOWED -> DENIED"
	const workflow = "jobs:\n  e2e:\n    steps:\n    - run: kubectl label ns shop istio-injection="
	runCommandCases(t, []commandCase{
		{"version of a remote chart", edit("r.yaml", helmRelease("1.0.0", ""), helmRelease("2.0.0", "")), diff + " -v", exitOK,
			"assumed not to affect the mesh: b/r.yaml"},
		{"values with an Istio label", edit("r.yaml", helmRelease("1.0.0", ""),
			helmRelease("1.0.0", "labels: {istio.io/use-waypoint: none}")), diff, exitError, "r.yaml changed"},
		{"other values of such a release", edit("r.yaml", helmRelease("1.0.0", "labels: {"+ambientLabel+"}"),
			helmRelease("1.0.0", "labels: {"+ambientLabel+"}, env: {A: b}")), diff + " -v", exitOK, "b/r.yaml"},
		{"values with a policy", edit("r.yaml", helmRelease("1.0.0", "authorizationPolicy: {enabled: true}"),
			helmRelease("1.0.0", "authorizationPolicy: {enabled: false}")), diff, exitError, "r.yaml changed"},
		{"workflow", edit(".github/workflows/ci.yaml", workflow+"enabled\n", workflow+"disabled\n"), diff + " -v", exitOK, "ci.yaml"},
		{"Namespace labels of an Application", edit("app.yaml", application("a: b"), application(ambientLabel)), diff,
			exitError, "app.yaml changed"},
		{"other labels of an Application", edit("app.yaml", application("a: b"), application("a: c")), diff + " -v", exitOK, "app.yaml"},
		{"repair of a field", repair(misspelled, nil), diff, exitDenied, closed},
		{"repair of the syntax", repair(deny+"[", nil), diff, exitDenied, closed},
		{"repair in a kustomization", repair(misspelled, oneFile("kustomization.yaml", "resources: [m.yaml, p.yaml]")), diff,
			exitDenied, closed},
		{"a policy breaks", commit(mesh, oneFile("p.yaml", misspelled)), diff, exitError, "!no changes"},
	})
}

// A missing Namespace leaves its labels open. Adding it is a change only if they matter.
func TestDiffOfNewNamespaceBehindUnevaluatedRoute(t *testing.T) {
	const gatewayAPI = "gateway.networking.k8s.io/v1"
	ingress := objectYAML(gatewayAPI, "Gateway", "edge/public", "",
		"gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]") +
		policyYAML("edge/deny", "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: public}]"+denyAdminSpec) +
		objectYAML(gatewayAPI, "HTTPRoute", "shop/cart", "",
			`parentRefs: [{name: public, namespace: edge}], hostnames: ["cart.${DOMAIN}"], rules: [{backendRefs: [{name: cart, port: 80}]}]`) +
		serviceYAML("cart", "")
	client := strings.NewReplacer("shop", "web", "cart", "web").Replace(cartDeploymentYAML(""))
	add := func(before, added string) map[string]string {
		return commit(oneFile("m.yaml", before), oneFile("ns.yaml", added))
	}
	plain, enrolled := shopNamespaceYAML(""), shopNamespaceYAML(sidecarInjectionLabel)
	disabled := shopNamespaceYAML("istio-injection: disabled")
	protected := ingress + cartDeploymentYAML("") + denyPathYAML("deny", "/admin")
	runCommandCases(t, []commandCase{
		{"no policy on the pods", add(ingress, plain), "diff a b", exitOK, "!incomplete"},
		{"enrolled, without a policy on the pods", add(ingress, enrolled), "diff a b", exitOK, "!incomplete"},
		{"namespace of a client", add(ingress+plain+client, strings.ReplaceAll(plain, "shop", "web")), "diff a b", exitOK, "!incomplete"},
		{"not enrolled, with a policy on the pods", add(protected, disabled), "diff a b --istio 1.32.3", exitDenied, "-> ALLOWED"},
	})
}

// TestHelmRecipe runs the script of the CI guide, and the step that the commands print.
// A shell script stands in for Helm. Like Helm, it prints no namespace of its own.
func TestHelmRecipe(t *testing.T) {
	guide := testutil.ReadFile(t, "../../../../docs/guides/review-policies-in-ci.md")
	_, recipe, _ := strings.Cut(guide, "```sh\n# render.sh")
	recipe, _, _ = strings.Cut("#"+recipe, "```")
	t.Chdir(t.TempDir())
	shell := func(dir, script string) {
		t.Helper()
		const helm = `helm() { sed "s/{{ .Values.path }}/$(cat "$3/path")/" "$3"/templates/*; }` + "\n"
		c := exec.CommandContext(t.Context(), "sh", "-c", helm+script, "sh", "../"+dir+"-out")
		c.Dir = dir
		if out, err := c.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
	}
	template := strings.ReplaceAll(serviceYAML("cart", "")+cartDeploymentYAML("")+denyPathYAML("deny", "/{{ .Values.path }}"),
		"namespace: shop, ", "")
	// It would deny every request if it were moved to the release's namespace.
	template += policyYAML("web/nothing", "")
	for side, path := range map[string]string{"a": "admin", "b": "other"} {
		for name, text := range chartFiles("charts/cart", template) {
			testutil.WriteFile(t, side+"/"+name, text)
		}
		testutil.WriteFile(t, side+"/charts/cart/path", path)
		testutil.WriteFile(t, side+"/manifests/ns.yaml", shopNamespaceYAML(sidecarInjectionLabel))
		shell(side, recipe)
	}
	if out, code := runForStdout(t, "diff", "a-out", "b-out"); code != exitDenied || !strings.Contains(out, "DENIED -> ALLOWED") {
		t.Errorf("diff: exit code %d, want %d and a newly allowed request:\n%s", code, exitDenied, out)
	}

	out, _ := runForStdout(t, strings.Fields("check b -o json"+checkAdmin)...)
	var result struct{ Warnings []string }
	testutil.NoError(t, json.Unmarshal([]byte(out), &result))
	step := regexp.MustCompile("output of `helm template -n NAMESPACE -f VALUES (.*)` to the input and pass (--exclude .*), and name that namespace with -n").
		FindStringSubmatch(strings.Join(result.Warnings, "\n"))
	if step == nil {
		t.Fatalf("check printed no step:\n%s", out)
	}
	shell(".", "helm template cart "+step[1]+" > b/cart.yaml")
	if out, code := runForStdout(t, strings.Fields("check b -n shop "+step[2]+checkAdmin)...); code != exitOK {
		t.Errorf("check after the step: exit code %d, want %d:\n%s", code, exitOK, out)
	}
}

func TestKustomizeQuotesAnnotations(t *testing.T) {
	files := filesFromManifests(sidecarMesh(),
		strings.Replace(denyPathYAML("d", "/admin"), "metadata: {", "metadata: {annotations: {wave: 1}, ", 1))
	runCommandCases(t, []commandCase{
		{"plain", files, "check ." + checkAdmin, exitError, "!DENY"},
		{"kustomized", mergeFiles(files, oneFile("kustomization.yaml", "resources: [m.yaml]")), "check ." + checkAdmin,
			exitDenied, "shop/d"},
	})
}

func TestContainerSettingsOfChartWithPolicies(t *testing.T) {
	chart := chartFiles("c", policyAsHelmTemplate+"{{ if .Values.allowImages }}{{ .Values.args }}{{ end }}\n")
	chart["m.yaml"] = sidecarMesh()
	edit := func(name, before, after string) map[string]string {
		return commit(mergeFiles(chart, oneFile(name, before)), oneFile(name, after))
	}
	const diff, values, template = "diff a b", "c/values.yaml", "c/templates/d.yaml"
	const env = "        env:\n        - name: A\n          value: b\n"
	parameter := func(name, value string) string {
		return argoApplication("path: c, helm: {parameters: [{name: " + name + ", value: " + value + "}]}")
	}
	runCommandCases(t, []commandCase{
		{"values", edit(values, "a: b", "{resources: {limits: {cpu: 2}}, app: {env: {A: b}}, a: b}"), diff + " -v", exitOK, values},
		{"template", edit(template, deploymentTemplate, deploymentTemplate+env), diff + " -v", exitOK, template},
		{"parameter", edit("app.yaml", parameter("image.tag", "a"), parameter("image.tag", "b")), diff + " -v", exitOK, "app.yaml"},
		{"other parameter", edit("app.yaml", parameter("env", "a"), parameter("env", "b")), diff, exitError, "app.yaml"},
		{"name of an environment", edit(values, "env: dev", "env: prod"), diff, exitError, values},
		{"list of resources", edit(values, "resources: [/a]", "resources: [/b]"), diff, exitError, values},
		{"switch that a policy uses", edit(values, "allowImages: true", "allowImages: false"), diff, exitError, values},
		{"list that a policy uses", edit(values, "args: [a]", "args: [b]"), diff, exitError, values},
	})
}
