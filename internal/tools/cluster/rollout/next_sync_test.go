package rollout

import (
	"fmt"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestSyncThatWouldDropPolicyIsUnsafe(t *testing.T) {
	owner := func(manager, operation, field string) string {
		return `"managedFields":[{"manager":"` + manager + `","operation":"` + operation + `","fieldsV1":{"f:` + field + `":{"f:targetRefs":{}}}}]`
	}
	record := encodeJSON(`{"spec":{"targetRefs":[{"kind":"Gateway","name":"second"}]}}`)
	const unsafe = "whose next sync would stop it from applying at waypoint shop/second"
	for metadata, want := range map[string]string{
		owner("helm", "Update", "spec"):                                  unsafe,
		owner("argocd-controller", "Update", "spec"):                     unsafe,
		owner("deployer", "Apply", "spec"):                               unsafe,
		owner("kubectl", "Apply", "spec"):                                unsafe,
		`"labels":{"kustomize.toolkit.fluxcd.io/name":"a"}`:              unsafe,
		`"annotations":{"` + lastAppliedAnnotation + `":` + record + `}`: unsafe,
		owner("kubectl-create", "Update", "spec"):                        "",
		owner("istioctl", "Apply", "spec"):                               "",
		owner("pilot-discovery", "Apply", "status"):                      "",
		owner(`autoscaler","subresource":"scale`, "Update", "spec"):      "",
		`"labels":{"app.kubernetes.io/instance":"a"}`:                    "",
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
		unsafe  bool
	}{
		{"waypoint", []string{"second"}, true},
		{"waypoint", []string{"second", "waypoint"}, false},
	} {
		sn := twoWaypoints(t, []string{gatewayPolicy("a", onlyGET, c.targets...)},
			withWaypoint(cartService, c.label), withLabels(cartService, "app.kubernetes.io/managed-by: Helm"),
			edit{cartService, "metadata: {managedFields: [{manager: helm, fieldsV1: {'f:metadata': {'f:labels': {'f:istio.io/use-waypoint': {}}}}}]}"})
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
	for _, tool := range allTools {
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
	for _, tool := range allTools {
		r := newShop(t, tool, tool, "namespace")
		r.write(plainKubectl, "patch AuthorizationPolicy shop/read {spec: {targetRefs: [{GATEWAY: other}], ONLY_GET}}")
		r.sync().mustRun("apply own cart 100")
		if unsafe := strings.Join(r.plan("apply other cart 100").Unsafe, "\n"); strings.Contains(unsafe, "next sync") {
			t.Errorf("%s: got %q, want no objection to a sync", tool.name, unsafe)
		}
	}
}

// TestRollbackBeforeCommit releases a new target without the Service's label, moves the
// Service, and returns to the previous release.
func TestRollbackBeforeCommit(t *testing.T) {
	for _, command := range []string{"apply own cart 100", "apply own cart 10"} {
		c := &commitCase{repository: newShop(t, helm4, helm4, "namespace"), apps: helm4}
		c.write(helm4, "patch AuthorizationPolicy shop/read {spec: {targetRefs: [{GATEWAY: waypoint}], ONLY_GET}}")
		start := c.sync().clone()
		c.addTarget("AuthorizationPolicy shop/read", "own")
		c.sync().mustRun(command)
		expectLine(t, command+", then delete", c.plan("delete own").Unsafe, "")
		c.manifests = start.manifests
		c.expectSameDecisions(command+" and a rollback", start, c.sync())
	}
}

func TestReleaseKeepsMoveThatNeedsNoPolicyOfIt(t *testing.T) {
	r := newShop(t, helm4, helm4, "nothing")
	r.write(helm4, "patch AuthorizationPolicy shop/read {spec: {targetRefs: [{SERVICE: cart}], ONLY_GET}}")
	r.sync().mustRun("apply own cart 100")
	if got := r.sync().shareOf("cart", "own"); got != "100" {
		t.Errorf("after a release, the waypoint gets %s%% of cart, want 100%%", got)
	}
}

// TestForcedTargetIsOwnedByKubectl checks what makes the next release stop with a
// conflict, instead of removing the target.
func TestForcedTargetIsOwnedByKubectl(t *testing.T) {
	for _, tool := range []deployTool{helm4, otherServerSide} {
		r := newShop(t, tool, tool, "namespace")
		r.write(tool, "patch AuthorizationPolicy shop/read {spec: {targetRefs: [{GATEWAY: waypoint}], ONLY_GET}}")
		r.execute(r.sync().plan("apply own cart 100"))
		if !r.kubectlOwns[field{"AuthorizationPolicy shop/read", "spec|targetRefs"}] {
			t.Errorf("%s: kubectl does not own the targetRefs", tool.name)
		}
	}
}

func TestDeleteStopsIfReleaseIsUnreadable(t *testing.T) {
	r := newShop(t, helm3, helm3, "namespace")
	r.mustRun("apply own cart 100")
	r.mustRun("canary own cart 0")
	sn := (&scenario{t: t, objects: r.live, version: "1.31.0"}).snapshot("shop")
	steps, _, err := DeleteSteps(sn, "own")
	testutil.NoError(t, err)
	unsafe := sn.Effects(sn.kubectl, "own", steps).Unsafe
	if len(unsafe) != 1 || !strings.Contains(unsafe[0], "the manifest of Service cart may name the deleted waypoint") {
		t.Errorf("got the unsafe changes %q, want one about Service cart", unsafe)
	}
}

func TestSyncThatWouldResetTrafficTypeIsUnsafe(t *testing.T) {
	r := newShop(t, plainKubectl, plainKubectl, "namespace")
	r.write(plainKubectl, "label Gateway shop/waypoint istio.io/waypoint-for=all")
	r.commit(plainKubectl, r.sync().mustRun("apply own cart 100").toCommit...)
	expectLine(t, "fixes", r.sync().plan("apply own cart 100 all").Fixes, "set the label istio.io/waypoint-for=all in the manifest of Gateway own")
	r.write(plainKubectl, "label Gateway shop/own istio.io/waypoint-for=all")
	r.sync().mustRun("apply own cart 100 all")
}
