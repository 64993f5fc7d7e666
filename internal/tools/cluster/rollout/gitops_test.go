package rollout

import (
	"slices"
	"strings"
	"testing"
)

func TestManifestChanges(t *testing.T) {
	tracked := withLabels(cartService, "argocd.argoproj.io/instance: shop")
	sn := twoWaypoints(t, []string{gatewayPolicy("a", onlyGET, "waypoint")}, tracked)
	steps, _, err := PlanCanaryTrafficShift(sn,
		DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
	if err != nil {
		t.Fatal(err)
	}
	// The canary labels of the handover do not last.
	want := []ManifestChange{
		{
			Object: "AuthorizationPolicy shop/a",
			Patch: `apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: a
  namespace: shop
spec:
  targetRefs:
  - group: gateway.networking.k8s.io
    kind: Gateway
    name: waypoint
  - group: gateway.networking.k8s.io
    kind: Gateway
    name: second
`,
		},
		{
			Object:    "Service shop/cart",
			ManagedBy: "Argo CD",
			Patch: `apiVersion: v1
kind: Service
metadata:
  annotations:
    gowaypoint.io/moved: "true"
  labels:
    istio.io/use-waypoint: second
  name: cart
  namespace: shop
`,
		},
	}
	if got := ManifestChanges(steps); !slices.Equal(got, want) {
		t.Errorf("canary 100%%: got %+v, want %+v", got, want)
	}

	steps, _, err = DeleteSteps(sn, "waypoint")
	want = []ManifestChange{
		{
			Object: "Namespace shop",
			Patch: `apiVersion: v1
kind: Namespace
metadata:
  labels:
    istio.io/use-waypoint: null
  name: shop
`,
		},
		{Object: "Gateway shop/waypoint"},
	}
	if got := ManifestChanges(steps); err != nil || !slices.Equal(got, want) {
		t.Errorf("delete: got %+v and error %v, want %+v", got, err, want)
	}
}

func TestGatewaysToCommit(t *testing.T) {
	r := newShop(t, flux, flux, "namespace")
	r.write(flux, "patch Service shop/cart-admin {spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}")
	if p := r.sync().mustRun("apply own cart 0"); len(p.toCommit) > 0 {
		t.Errorf("at 0%%: got %+v, want nothing to commit", p.toCommit)
	}
	r.live["Gateway shop/own"] = mergePatch(r.live["Gateway shop/own"], jsonObject{"metadata": jsonObject{
		"resourceVersion": "7",
		"annotations":     jsonObject{lastAppliedAnnotation: encodeJSON(r.live["Gateway shop/own"]), "gateway.istio.io/controller-version": "5"},
	}})
	want := ManifestChange{
		Object: "Gateway shop/own",
		isNew:  true,
		Patch: `apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false
    gowaypoint.io/service-accounts: cart
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
    sidecar.istio.io/proxyImage: a/ours
  labels:
    istio.io/waypoint-for: service
  name: own
  namespace: shop
spec:
  gatewayClassName: istio-waypoint
  listeners:
  - name: mesh
    port: 15008
    protocol: HBONE
`,
	}
	p := r.mustRun("canary own cart 10")
	if len(p.toCommit) != 3 || p.toCommit[2] != want {
		t.Errorf("at 10%%: got %+v, want two Services and %+v", p.toCommit, want)
	}
	r.commit(flux, p.toCommit...)
	if p := r.sync().mustRun("canary own cart 100"); len(p.toCommit) != 2 {
		t.Errorf("after the commit: got %+v, want only the two Services", p.toCommit)
	}
}

func TestAdviceToAdoptGateway(t *testing.T) {
	for _, tool := range allTools {
		changes := newShop(t, tool, tool, "namespace").mustRun("apply own cart 100").toCommit
		advice := changes[len(changes)-1].Advice()
		if want := tool.manager == "helm"; strings.Contains(advice, "--take-ownership") != want {
			t.Errorf("%s: got the advice %q, want one with --take-ownership = %v", tool.name, advice, want)
		}
	}
}

func TestManager(t *testing.T) {
	lastApplied := func(annotations string) string {
		return `"annotations":` + encodeJSON(jsonObject{lastAppliedAnnotation: `{"metadata":{"annotations":` + annotations + `}}`})
	}
	for metadata, want := range map[string]string{
		`"labels":{"app":"cart"}`:                              "",
		`"annotations":{"argocd.argoproj.io/tracking-id":"a"}`: "Argo CD",
		`"labels":{"kustomize.toolkit.fluxcd.io/name":"a"}`:    "Flux",
		`"labels":{"helm.toolkit.fluxcd.io/name":"a"}`:         "Flux",
		`"annotations":{"meta.helm.sh/release-name":"a"}`:      "Helm",
		`"labels":{"app.kubernetes.io/managed-by":"Helm"}`:     "Helm",
		lastApplied(`{}`): "kubectl apply",
		lastApplied(`{"` + accountsAnnotation + `":"a"}`):                                          "",
		lastApplied(`{"` + accountsAnnotation + `":"a","` + fluxPruneAnnotation + `":"disabled"}`): "kubectl apply",
		`"labels":{"app.kubernetes.io/instance":"a"}`:                                              "Argo CD or a similar tool",
	} {
		if got := parseState(t, `{"kind":"Service","metadata":{`+metadata+`}}`).Services[0].manager(); got != want {
			t.Errorf("manager of %s = %q, want %q", metadata, got, want)
		}
	}
}
