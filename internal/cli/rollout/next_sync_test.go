package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestSyncThatWouldDropPolicyIsUnsafe(t *testing.T) {
	owner := func(manager, operation, field string) string {
		return `"managedFields":[{"manager":"` + manager + `","operation":"` + operation + `","fieldsV1":{"f:` + field + `":{}}}]`
	}
	const unsafe = "whose next sync would stop it from applying at waypoint shop/second"
	for metadata, want := range map[string]string{
		owner("helm", "Update", "spec"):                             unsafe,
		owner("argocd-controller", "Update", "spec"):                unsafe,
		owner("deployer", "Apply", "spec"):                          unsafe,
		owner("kubectl", "Apply", "spec"):                           unsafe,
		`"labels":{"kustomize.toolkit.fluxcd.io/name":"a"}`:         unsafe,
		owner("kubectl-client-side-apply", "Update", "spec"):        "",
		owner("istioctl", "Apply", "spec"):                          "",
		owner("pilot-discovery", "Apply", "status"):                 "",
		owner(`autoscaler","subresource":"scale`, "Update", "spec"): "",
		`"labels":{"app.kubernetes.io/instance":"a"}`:               "",
	} {
		for _, targets := range [][]string{{"waypoint"}, {"waypoint", "second"}} {
			policy := strings.Replace(gatewayPolicy("a", onlyGET, targets...), `"shop"`, `"shop",`+metadata, 1)
			sn := twoWaypoints(t, []string{policy})
			steps, _, err := PlanCanaryTrafficShift(sn,
				DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
			testutil.NoError(t, err)
			if len(targets) == 2 { // the change has been committed
				want = ""
			}
			expectLine(t, metadata, sn.Effects(kubectl.DefaultCommand, "second", steps).Unsafe, want)
		}
	}
}

func TestSyncThatWouldBypassWaypointIsUnsafe(t *testing.T) {
	for _, c := range []struct {
		label   string
		targets []string
		owner   string // of the label
		unsafe  bool
	}{
		{"none", []string{"second"}, "helm", true},
		{"none", []string{"second"}, "kubectl-label", false},
		{"waypoint", []string{"second"}, "helm", true},
		{"waypoint", []string{"second", "waypoint"}, "helm", false},
	} {
		sn := twoWaypoints(t, []string{gatewayPolicy("a", onlyGET, c.targets...)},
			withWaypoint(cartService, c.label), withLabels(cartService, "app.kubernetes.io/managed-by: Helm"),
			edit{cartService, "metadata: {managedFields: [{manager: " + c.owner + ", fieldsV1: {'f:metadata': {'f:labels': {'f:istio.io/use-waypoint': {}}}}}]}"})
		steps, _, err := PlanCanaryTrafficShift(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
		testutil.NoError(t, err)
		want := ""
		if c.unsafe {
			want = "use-waypoint=" + c.label + " again"
		}
		expectLine(t, fmt.Sprint(c), sn.Effects(kubectl.DefaultCommand, "second", steps).Unsafe, want)
	}
}

func TestNoFixAddsTargetThatOpensAccess(t *testing.T) {
	r := newShop(t, flux, flux, "services")
	r.writeGateway(flux, "shared")
	r.write(flux, "label Service shop/web istio.io/use-waypoint=shared")
	r.write(flux, "patch AuthorizationPolicy shop/read {spec: {targetRefs: [{SERVICE: web}], ONLY_GET}}")
	r.write(flux, "patch AuthorizationPolicy shop/all {spec: {targetRefs: [{GATEWAY: waypoint}], rules: [{}]}}")
	p := r.sync().plan("canary shared cart 100")
	if unsafe := strings.Join(p.Unsafe, "\n"); !strings.Contains(unsafe, "Service shop/web: DENIED -> ALLOWED") {
		t.Fatalf("got the unsafe changes %q, want one that opens web", p.Unsafe)
	}
	if fixes := strings.Join(p.Fixes, "\n"); strings.Contains(fixes, "add Gateway shared to the targetRefs") {
		t.Errorf("got the fixes %q, want none that opens web", p.Fixes)
	}
}

func TestDeleteAfterUncommittedRollback(t *testing.T) {
	// The other tools leave no trace of a label that a command has removed.
	for _, tool := range []deployTool{helm4, argoCD} {
		for _, labeled := range []string{"namespace", "services"} {
			name := tool.name + ", labeled " + labeled
			r := newShop(t, tool, tool, labeled)
			r.commit(tool, r.mustRun("apply own cart 100").toCommit...)
			rollback := r.sync().mustRun("canary own cart 0")
			stopped := r.plan("delete own")
			expectLine(t, name, stopped.Unsafe, "names the deleted waypoint shop/own")
			// Removing the label would leave a Service that had its own without a waypoint.
			labels := map[string]string{"namespace": "no waypoint label", "services": "istio.io/use-waypoint=waypoint"}
			expectLine(t, name, stopped.Fixes, "it needs "+labels[labeled])
			r.commit(tool, rollback.toCommit...)
			expectLine(t, name+", after the commit", r.sync().plan("delete own").Unsafe, "")
		}
	}
}

func TestDeleteSeesLabelInRenderedChart(t *testing.T) {
	r := newShop(t, argoCD, argoCD, "namespace")
	r.write(argoCD, "label Service shop/cart app.kubernetes.io/managed-by=Helm")
	r.sync().mustRun("apply own cart 100")
	r.write(argoCD, "label Service shop/cart istio.io/use-waypoint=own")
	expectLine(t, "delete", r.sync().plan("delete own").Unsafe, "names the deleted waypoint shop/own")
}

func TestRollbackFromMissingWaypointIgnoresSync(t *testing.T) {
	r := newShop(t, flux, flux, "namespace")
	r.write(flux, "label Service shop/cart istio.io/use-waypoint=gone")
	r.sync()
	r.clone().mustRun("canary gone cart 0")
	r.mustRun("delete gone")
}

func TestUncommittedLabelIsNotFromManifest(t *testing.T) {
	for _, tool := range []deployTool{helm3, helm4, argoCD, flux} {
		r := newShop(t, tool, tool, "namespace")
		r.write(plainKubectl, "patch AuthorizationPolicy shop/read {spec: {targetRefs: [{GATEWAY: other}], ONLY_GET}}")
		r.sync().mustRun("apply own cart 100")
		if unsafe := strings.Join(r.plan("apply other cart 100").Unsafe, "\n"); strings.Contains(unsafe, "next sync") {
			t.Errorf("%s: got %q, want no objection to a sync", tool.name, unsafe)
		}
	}
}
