package authzcmd

import (
	"io"
	"os"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// commit returns the directories a and b, which hold a repository before and
// after some files are replaced. An empty text deletes a file.
func commit(repository, edits map[string]string) map[string]string {
	out := map[string]string{}
	for name, text := range repository {
		out["a/"+name] = text
	}
	for name, text := range mergeFiles(repository, edits) {
		if text != "" {
			out["b/"+name] = text
		}
	}
	return out
}

func oneFile(name, text string) map[string]string { return map[string]string{name: text} }

func argoApplication(source string) string {
	return objectYAML("argoproj.io/v1alpha1", "Application", "argocd/shop", "",
		"destination: {namespace: shop}, source: {"+source+"}")
}

func helmRelease(version, values string) string {
	return objectYAML("helm.toolkit.fluxcd.io/v2", "HelmRelease", "board", "",
		"chart: {spec: {chart: board, version: "+version+"}}, values: {"+values+"}")
}

const deploymentTemplate = `apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
spec:
  template:
    spec:
      serviceAccountName: {{ .Values.app.account }}
      containers:
      - name: app
        image: app:{{ .Values.app.version }}
`

func TestDiffAccountsForEveryFile(t *testing.T) {
	deny := policyYAML("deny", cartSelector+denyAdminSpec)
	mesh := map[string]string{"apps/shop/m.yaml": sidecarMesh(), "apps/shop/policy/p.yaml": deny}
	argo := mergeFiles(mesh, oneFile("app.yaml", argoApplication("path: apps/shop, directory: {recurse: true}")))
	editArgo := func(source string) map[string]string {
		return commit(argo, oneFile("app.yaml", argoApplication(source)))
	}
	const recurse = "path: apps/shop, directory: {recurse: true}"
	flux := mergeFiles(mesh, map[string]string{
		"cluster/kustomization.yaml": "resources:\n- ks.yaml\n- other.yaml\n",
		"cluster/ks.yaml":            fluxKustomization("path: ./apps/shop/policy"),
		"cluster/other.yaml":         helmRelease("1.0.0", "image: {tag: v1}"),
	})
	editFlux := func(name, text string) map[string]string { return commit(flux, oneFile("cluster/"+name, text)) }
	root := map[string]string{"kustomization.yaml": "namespace: shop\nresources: [k8s/m.yaml]", "k8s/m.yaml": sidecarMesh()}
	overlay := map[string]string{
		"prod/kustomization.yaml": "resources: [m.yaml, ../policy]", "prod/m.yaml": sidecarMesh(),
		"policy/kustomization.yaml": "resources: [p.yaml]", "policy/p.yaml": deny,
	}
	chart := mergeFiles(mesh, map[string]string{
		"chart/Chart.yaml": "apiVersion: v2\nname: c\nversion: 1.0.0\n", "chart/templates/d.yaml": deploymentTemplate,
		"chart/values.yaml": "app: {account: a, version: v1}", "env/prod.yaml": "app: {account: a}",
	})
	const diff, opened, closed = "diff a b", "DENIED -> ALLOWED", "ALLOWED -> DENIED"
	runCommandCases(t, []commandCase{
		{"beside a root kustomization", commit(root, oneFile("istio/p.yaml", deny)), diff, exitError, "--include ./istio"},
		{"included", commit(root, oneFile("istio/p.yaml", deny)), diff + " --include ./istio", exitDenied, closed},
		{"excluded", commit(root, oneFile("istio/p.yaml", deny)), diff + " --exclude ./istio", exitOK, "no changes"},
		{"hidden", commit(mesh, oneFile(".k8s/p.yaml", policyYAML("all", cartSelector+denyAllSpec))), diff, exitError,
			"--include ./.k8s"},
		{"hidden and included", commit(mesh, oneFile(".k8s/p.yaml", policyYAML("all", cartSelector+denyAllSpec))),
			diff + " --include ./.k8s", exitDenied, closed},
		{"kustomization does not parse", commit(overlay, oneFile("policy/kustomization.yaml", "resources: [p.yaml")), diff,
			exitError, "does not parse"},
		{"kustomize fails", commit(overlay, oneFile("policy/kustomization.yaml", "resources: [p.yaml]\nnamePrefx: a")),
			diff, exitError, `unknown field "namePrefx"`},
		{"kustomize finds a duplicate", commit(overlay, oneFile("policy/kustomization.yaml",
			"resources: [p.yaml, ./p.yaml]\nimages: []")), diff, exitError, "already registered"},
		{"values that do not parse", commit(mesh, oneFile("values.yaml", "a: 1\na: 2\n")), diff + " -v", exitOK, "values.yaml"},
		{"directory no longer listed", commit(overlay, oneFile("prod/kustomization.yaml", "resources: [m.yaml]")), diff,
			exitDenied, opened},
		{"Argo CD excludes the policy", editArgo("path: apps/shop, directory: {recurse: true, exclude: '{x,*/p.yaml}'}"),
			diff, exitDenied, opened},
		{"Argo CD stops recursing", editArgo("path: apps/shop"), diff, exitDenied, opened},
		{"Argo CD uses a plugin", editArgo(recurse + ", plugin: {name: x}"), diff, exitError, "the manifests that Argo CD renders from b/apps/shop"},
		{"Argo CD skips a file", commit(argo, oneFile("apps/shop/policy/p.yaml", "# +argocd:skip-file-rendering\n"+deny)), diff,
			exitDenied, opened},
		{"Argo CD skips a policy", commit(argo, oneFile("apps/shop/policy/p.yaml",
			strings.Replace(deny, "metadata: {", "metadata: {annotations: {argocd.argoproj.io/hook: Skip}, ", 1))), diff,
			exitError, "the annotation argocd.argoproj.io/hook"},
		{"Argo CD applies hidden files", mergeFiles(argo, oneFile("apps/shop/.p.yaml", policyYAML("all", cartSelector+denyAllSpec))),
			"check . --for Service/shop/cart --source shop/x", exitDenied, "shop/all"},
		{"Flux ignores JSON", commit(flux, oneFile("apps/shop/policy/all.json", `{"apiVersion": "security.istio.io/v1", `+
			`"kind": "AuthorizationPolicy", "metadata": {"name": "none", "namespace": "shop"}, "spec": {}}`)), diff,
			exitError, "all.json"},
		{"Flux variables come from the cluster", editFlux("ks.yaml",
			fluxKustomization("path: ./apps/shop/policy, future: 1, postBuild: {substituteFrom: [{name: v}]}")), diff,
			exitError, "b/cluster/ks.yaml changed"},
		{"Flux object is patched", editFlux("kustomization.yaml", "resources: [ks.yaml, other.yaml]\npatches: [{target: "+
			"{kind: Kustomization}, patch: '- {op: add, path: /spec/future, value: 1}'}]"), diff,
			exitError, "the field future"},
		{"trust domain that a policy names", commit(
			mergeFiles(mesh, map[string]string{
				"mesh.yaml": "trustDomain: old.org",
				"from.yaml": policyYAML("from", cartSelector+", action: DENY, rules: [{from: [{source: {principals: [old.org/ns/a/sa/b]}}]}]"),
			}), oneFile("mesh.yaml", "trustDomain: new.org")), diff, exitError, "shop/from still names old.org"},
		{"Argo CD has a new field", editArgo(recurse + ", future: 1"), diff, exitError, "the field future"},
		{"Argo CD uses another revision", editArgo(recurse + ", targetRevision: v1"), diff, exitError, "revision"},
		{"Argo CD sets an image", editArgo(recurse + ", kustomize: {images: ['app:v2']}"), diff, exitOK, "no changes"},
		{"Flux object commented out", editFlux("kustomization.yaml", "resources:\n# - ks.yaml\n- other.yaml\n"), diff,
			exitDenied, opened},
		{"Flux object no longer listed", editFlux("kustomization.yaml", "resources: [other.yaml]"), diff, exitDenied, opened},
		{"Flux has a new field", editFlux("ks.yaml", fluxKustomization("path: ./apps/shop/policy, future: 1")), diff,
			exitError, "the manifests that Flux renders from b/apps/shop/policy"},
		{"release has other values", editFlux("other.yaml", helmRelease("1.0.0", "image: {tag: v1}, podLabels: {a: b}")),
			diff + " -v", exitOK, "b/cluster/other.yaml"},
		{"release has another version", editFlux("other.yaml", helmRelease("2.0.0", "image: {tag: v1}")), diff + " -v", exitOK,
			"b/cluster/other.yaml"},
		{"release has another image", editFlux("other.yaml", helmRelease("1.0.0", "image: {tag: v2}")), diff, exitOK,
			"no decision changes"},
		{"template has another account", commit(chart, oneFile("env/prod.yaml", "app: {account: b}")), diff + " -v", exitOK,
			"b/env/prod.yaml"},
		{"template has another image", commit(chart, oneFile("chart/values.yaml", "app: {account: a, version: v2}")), diff,
			exitOK, "no decision changes"},
		{"quoted value in a policy template", commit(mergeFiles(chart, map[string]string{
			"chart/values.yaml": "path: /x",
			"chart/templates/p.yaml": policyYAML("t",
				cartSelector+`, action: DENY, rules: [{to: [{operation: {paths: ["{{ .Values.path }}"]}}]}]`),
		}), oneFile("chart/values.yaml", "path: /y")), diff, exitError, "values.yaml changed"},
		{"application of a chart is removed", commit(mergeFiles(chart, map[string]string{
			"app.yaml": argoApplication("path: chart"), "chart/templates/p.yaml": policyAsHelmTemplate,
		}), oneFile("app.yaml", "")), diff, exitError, "chart/templates/p.yaml"},
		{"unchanged ytt template", commit(mergeFiles(mesh, oneFile("ytt.yaml", "#@ load(\"@ytt:data\", \"data\")\n"+
			policyYAML("ytt", cartSelector+denyAllSpec))), nil), diff, exitOK, "no changes"},
		{"script", commit(mesh, oneFile("up.sh", "kubectl label ns shop istio-injection-\n")), diff, exitError, "up.sh"},
		{"documentation", commit(mesh, oneFile("docs/policy.md", deny)), diff, exitOK, "no changes"},
		{"ConfigMap", commit(root, oneFile("c.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c}\n")), diff,
			exitOK, "no decision changes"},
		{"invalid policy removed", commit(mergeFiles(mesh, oneFile("bad.yaml", policyYAML("bad",
			"rules: [{to: [{operation: {ports: [http]}}]}]"))), oneFile("bad.yaml", "")), diff, exitOK, "shop/bad"},
	})
}

func TestCheckWithFilesThatAreLeftOut(t *testing.T) {
	deny := policyYAML("deny", cartSelector+denyAdminSpec)
	files := map[string]string{
		"base/kustomization.yaml": "resources:\n- m.yaml\n", "base/m.yaml": sidecarMesh(), "base/istio/p.yaml": deny,
	}
	commented := mergeFiles(files, oneFile("base/kustomization.yaml", "resources:\n- m.yaml\n# - istio/p.yaml\n"))
	runCommandCases(t, []commandCase{
		{"it may be deployed", files, "check ." + checkAdmin, exitError, "DEPENDS"},
		{"passed after", files, "check . base/istio" + checkAdmin, exitDenied, "shop/deny"},
		{"passed before", files, "check base/istio ." + checkAdmin, exitDenied, "shop/deny"},
		{"passed as a file", files, "check . base/istio/p.yaml -o json" + checkAdmin, exitDenied, "!skippedInput"},
		{"included", files, "check . --include base/istio" + checkAdmin, exitDenied, "shop/deny"},
		{"excluded from a build", mergeFiles(files, oneFile("base/kustomization.yaml",
			"resources: [m.yaml, istio/p.yaml]\nimages: []")), "check . --exclude p.yaml" + checkAdmin, exitOK, "ALLOW"},
		{"Application does not parse", mergeFiles(commented, oneFile("app.yaml", argoApplication("path: ["))),
			"check ." + checkAdmin, exitError, "app.yaml"},
		{"misspelled Application", mergeFiles(commented, oneFile("app.yaml",
			strings.Replace(argoApplication("path: base"), "Application", "Aplication", 1))), "check ." + checkAdmin,
			exitError, "app.yaml"},
		{"chart below a kustomization", mergeFiles(commented, map[string]string{
			"base/charts/c/Chart.yaml": "apiVersion: v2\nname: c\n", "base/charts/c/templates/p.yaml": policyAsHelmTemplate,
		}), "check . -o json" + checkAdmin, exitError, "-f VALUES base/charts/c"},
		{"commented out", commented, "check ." + checkAdmin, exitOK, "ALLOW"},
	})
}

func TestRouteWithSeveralDefinitions(t *testing.T) {
	route := func(uri string) string {
		return istioYAML("VirtualService", "v", "hosts: [cart], http: [{rewrite: {uri: "+uri+"}, route: [{destination: {host: cart}}]}]")
	}
	files := map[string]string{"m.yaml": waypointMesh(), "r1.yaml": route("/a"), "r2.yaml": route("/b")}
	runCommandCases(t, []commandCase{
		{"both", files, "check ." + checkAdmin, exitError, "pass --exclude r2.yaml"},
		{"one", files, "check . --exclude r2.yaml" + checkAdmin, exitOK, "ALLOW"},
	})
}

func TestSizeLimitAppliesBeforeKustomizeRuns(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "kustomization.yaml", "namePrefix: a-\nresources: [large.yaml]\n")
	testutil.WriteFile(t, "large.yaml", "")
	testutil.NoError(t, os.Truncate("large.yaml", 257<<20))
	c := Command()
	c.SetArgs([]string{"lint", "."})
	c.SilenceErrors = true
	c.SilenceUsage = true
	if err := c.Execute(); err == nil || !strings.Contains(err.Error(), "exceeds 256 MB") {
		t.Errorf("lint: error = %v, want the size limit", err)
	}
}

func TestCheckNamesUncheckedVariants(t *testing.T) {
	t.Chdir(t.TempDir())
	testutil.WriteFile(t, "full/kustomization.yaml", "resources: [m.yaml]")
	testutil.WriteFile(t, "full/m.yaml", sidecarMesh()+denyPathYAML("deny", "/other"))
	testutil.WriteFile(t, "policies/kustomization.yaml", "resources: [p.yaml]")
	testutil.WriteFile(t, "policies/p.yaml", denyPathYAML("deny", "/admin"))
	var notes strings.Builder
	c := Command()
	c.SetArgs(strings.Fields("check ." + checkAdmin))
	c.SetOut(io.Discard)
	c.SetErr(&notes)
	if err := c.Execute(); err != nil {
		t.Fatalf("check failed: %v", err)
	}
	if want := "the variant policies was not checked"; !strings.Contains(notes.String(), want) {
		t.Errorf("notes lack %q:\n%s", want, &notes)
	}
}
