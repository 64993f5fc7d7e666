package authzcmd

import (
	"strings"
	"testing"
)

func fluxKustomization(spec string) string {
	return objectYAML("kustomize.toolkit.fluxcd.io/v1", "Kustomization", "flux-system/app", "",
		"sourceRef: {kind: GitRepository, name: flux-system}, "+spec)
}

func TestFluxAndKustomizeNamespaces(t *testing.T) {
	deny := strings.Replace(policyYAML("d", cartTargetRef+denyAllSpec), "namespace: shop, ", "", 1)
	repo := map[string]string{
		"r/clusters/prod/kustomization.yaml": "resources: [app.yaml]\n",
		"r/clusters/prod/app.yaml":           fluxKustomization("path: ./apps/cart"),
		"r/apps/cart/kustomization.yaml":     "namespace: shop\nresources: [../base]\n",
		"r/apps/base/kustomization.yaml":     "namespace: base\nresources: [deny.yaml]\n",
		"r/apps/base/deny.yaml":              deny,
	}
	flux := func(spec string) map[string]string {
		return mergeFiles(repo, map[string]string{
			"r/clusters/prod/app.yaml": fluxKustomization(spec), "r/plain/deny.yaml": deny,
		})
	}
	built := mergeFiles(repo, map[string]string{
		"r/clusters/prod/kustomization.yaml": "namespace: flux-system\nresources: [app.yaml]\n",
	})
	second := mergeFiles(repo, map[string]string{
		"r/apps/dev/kustomization.yaml": "namespace: dev\nresources: [../base]\n",
	})
	const cart, web = " --for Service/shop/cart", " --for Service/web/cart"
	runCommandCases(t, []commandCase{
		{
			"from the cluster", repo, "check r/clusters/prod" + cart, exitDenied,
			"shop/d, rules[0] (r/apps/base/deny.yaml:5)",
		},
		{"from a built cluster", built, "check r/clusters/prod" + cart, exitDenied, "shop/d"},
		{"from the file", repo, "check r/clusters/prod/app.yaml" + cart, exitDenied, "shop/d"},
		{"from the root", repo, "check r", exitDenied, "shop/d"},
		{"by an absolute path", repo, "check $PWD/r/clusters", exitDenied, "shop/d"},
		{"two overlays", second, "check r --for Service/dev/cart", exitDenied, "dev/d"},
		{
			"targetNamespace", flux("path: apps/cart, targetNamespace: web"), "check r/clusters" + web,
			exitDenied, "web/d",
		},
		{
			"targetNamespace from the root", flux("path: apps/cart, targetNamespace: web"), "check r" + web,
			exitDenied, "web/d",
		},
		{
			"no kustomization", flux("path: ./plain, targetNamespace: web"), "check r/clusters" + web,
			exitDenied, "web/d",
		},
		{"a cycle", flux("path: ./clusters/prod"), "check r" + cart, exitDenied, "shop/d"},
		{"a missing path", flux("path: ./gone"), "check r/clusters" + cart, exitError, "app.yaml"},
		{"a path outside", flux("path: ../r/apps/cart"), "check r/clusters" + cart, exitError, "app.yaml"},
		{
			"a patch", flux("path: apps/cart, patches: [{target: {kind: AuthorizationPolicy}, patch: x}]"),
			"check r" + cart, exitError, "app.yaml",
		},
	})
}

func TestUnrelatedFilesDoNotAffectResult(t *testing.T) {
	base := filesFromManifests(policyYAML("own",
		cartTargetRef+", rules: [{from: [{source: {principals: ["+frontPrincipal+"]}}]}]"))
	release := func(chart, values string) string {
		return objectYAML("helm.toolkit.fluxcd.io/v2", "HelmRelease", "app", "",
			"chart: {spec: {chart: "+chart+"}}, values: "+values)
	}
	const otherMesh = "{meshConfig: {trustDomain: other.example, pathNormalization: {normalization: NONE}, sidecar: 1}}"
	var all []commandCase
	for name, files := range map[string]map[string]string{
		"a HelmRelease that does not parse": {"x.yaml": release("board", "{hosts: [board.${DOMAIN}]}")},
		"a ConfigMap that does not parse":   {"x.yaml": "apiVersion: v1\nkind: ConfigMap\ndata: {a: [}\n"},
		"a Service that does not parse":     {"x.yaml": serviceYAML("board", "externalIPs: [${IP}], ")},
		"another chart's release":           {"x.yaml": release("osm", otherMesh)},
		"ztunnel's release":                 {"x.yaml": release("ztunnel", otherMesh)},
		"another chart's values": {
			"c/Chart.yaml": "apiVersion: v2\nname: shop\n", "c/values.yaml": otherMesh,
		},
	} {
		all = append(all,
			commandCase{
				name + "/check", mergeFiles(base, files), "check . --path /a/../b -o json --source " + frontPrincipal,
				exitOK, `"path": "/b"`,
			},
			commandCase{name + "/lint", mergeFiles(base, files), "lint .", exitOK, "0 errors, 0 warnings"})
	}
	runCommandCases(t, append(all,
		commandCase{
			"istiod's release counts", mergeFiles(base, map[string]string{"x.yaml": release("istiod", otherMesh)}),
			"check . -o json", exitDenied, `"NONE"`,
		},
		commandCase{
			"the target does not parse", mergeFiles(base, map[string]string{
				"x.yaml": serviceYAML("cart", "externalIPs: [${IP}], "),
			}), "check . --source " + frontPrincipal, exitError, "x.yaml",
		},
	))
}
