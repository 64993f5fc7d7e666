package authzcmd

import (
	"strings"
	"testing"
)

func fluxKustomization(spec string) string {
	return object("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "flux-system/app", "",
		"sourceRef: {kind: GitRepository, name: flux-system}, "+spec)
}

func TestFluxAndKustomizeNamespaces(t *testing.T) {
	deny := strings.Replace(policy("d", forCart+denyAll), "namespace: shop, ", "", 1)
	repo := map[string]string{
		"r/clusters/prod/kustomization.yaml": "resources: [app.yaml]\n",
		"r/clusters/prod/app.yaml":           fluxKustomization("path: ./apps/cart"),
		"r/apps/cart/kustomization.yaml":     "namespace: shop\nresources: [../base]\n",
		"r/apps/base/kustomization.yaml":     "namespace: base\nresources: [deny.yaml]\n",
		"r/apps/base/deny.yaml":              deny,
	}
	flux := func(spec string) map[string]string {
		return with(repo, map[string]string{"r/clusters/prod/app.yaml": fluxKustomization(spec), "r/plain/deny.yaml": deny})
	}
	built := with(repo, map[string]string{"r/clusters/prod/kustomization.yaml": "namespace: flux-system\nresources: [app.yaml]\n"})
	second := with(repo, map[string]string{"r/apps/dev/kustomization.yaml": "namespace: dev\nresources: [../base]\n"})
	const cart, web = " --for Service/shop/cart", " --for Service/web/cart"
	askAll(t, []asking{
		{"from the cluster", repo, "check r/clusters/prod" + cart, exitDenied, "shop/d, rules[0] (r/apps/base/deny.yaml:5)"},
		{"from a built cluster", built, "check r/clusters/prod" + cart, exitDenied, "shop/d"},
		{"from the file", repo, "check r/clusters/prod/app.yaml" + cart, exitDenied, "shop/d"},
		{"from the root", repo, "check r", exitDenied, "shop/d"},
		{"by an absolute path", repo, "check $PWD/r/clusters", exitDenied, "shop/d"},
		{"two overlays", second, "check r --for Service/dev/cart", exitDenied, "dev/d"},
		{"targetNamespace", flux("path: apps/cart, targetNamespace: web"), "check r/clusters" + web, exitDenied, "web/d"},
		{"targetNamespace from the root", flux("path: apps/cart, targetNamespace: web"), "check r" + web, exitDenied, "web/d"},
		{"no kustomization", flux("path: ./plain, targetNamespace: web"), "check r/clusters" + web, exitDenied, "web/d"},
		{"a cycle", flux("path: ./clusters/prod"), "check r" + cart, exitDenied, "shop/d"},
		{"a missing path", flux("path: ./gone"), "check r/clusters" + cart, exitError, "app.yaml"},
		{"a path outside", flux("path: ../r/apps/cart"), "check r/clusters" + cart, exitError, "app.yaml"},
		{"a patch", flux("path: apps/cart, patches: [{target: {kind: AuthorizationPolicy}, patch: x}]"), "check r" + cart, exitError, "app.yaml"},
	})
}

func TestUnrelatedFilesChangeNothing(t *testing.T) {
	base := mesh(policy("own", forCart+", rules: [{from: [{source: {principals: ["+front+"]}}]}]"))
	release := func(chart, values string) string {
		return object("helm.toolkit.fluxcd.io/v2", "HelmRelease", "app", "", "chart: {spec: {chart: "+chart+"}}, values: "+values)
	}
	const otherMesh = "{meshConfig: {trustDomain: other.example, pathNormalization: {normalization: NONE}, sidecar: 1}}"
	var all []asking
	for name, files := range map[string]map[string]string{
		"a HelmRelease that does not parse": {"x.yaml": release("board", "{hosts: [board.${DOMAIN}]}")},
		"a ConfigMap that does not parse":   {"x.yaml": "apiVersion: v1\nkind: ConfigMap\ndata: {a: [}\n"},
		"a Service that does not parse":     {"x.yaml": service("board", "externalIPs: [${IP}], ")},
		"another chart's release":           {"x.yaml": release("osm", otherMesh)},
		"ztunnel's release":                 {"x.yaml": release("ztunnel", otherMesh)},
		"another chart's values":            {"c/Chart.yaml": "apiVersion: v2\nname: shop\n", "c/values.yaml": otherMesh},
	} {
		all = append(all,
			asking{name + "/check", with(base, files), "check . --path /a/../b -o json --source " + front, exitOK, `"path": "/b"`},
			asking{name + "/lint", with(base, files), "lint .", exitOK, "0 errors, 0 warnings"})
	}
	askAll(t, append(all,
		asking{"istiod's release counts", with(base, map[string]string{"x.yaml": release("istiod", otherMesh)}), "check . -o json", exitDenied, `"NONE"`},
		asking{"the target does not parse", with(base, map[string]string{"x.yaml": service("cart", "externalIPs: [${IP}], ")}), "check . --source " + front, exitError, "x.yaml"},
	))
}
