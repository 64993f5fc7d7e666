package rollout

import (
	"strings"
	"testing"
)

// status returns the checks of the named waypoint that concern labels and policies.
func (r *repository) status(gateway string) string {
	return (&scenario{t: r.t, objects: r.live, release: r.deployed, version: "1.31.0"}).check("shop", gateway)
}

// patchLive edits a policy in the cluster, as "kubectl patch" does.
func (r *repository) patchLive(name, spec string) {
	patch := r.parse(abbreviations.Replace("spec: {" + spec + "}"))
	step := patchStep(r.live.object("AuthorizationPolicy shop/"+name), patch)
	step.target = nil // kubectl comes to own the fields
	r.execute(commandPlan{steps: []KubectlStep{step}})
}

func TestEditThatManifestLacksFails(t *testing.T) {
	t.Parallel()
	const risk = "whose next sync would undo that"
	// One rule admits the new waypoint on another port, and the second the given waypoints.
	twoRules := func(principals string) string {
		return "selector: {matchLabels: {app: cart}}, rules: [" +
			"{from: [{source: {principals: [" + principalPrefix + `own]}}], to: [{operation: {ports: ["9090"]}}]}, ` +
			"{from: [{source: {principals: [" + principals + "]}}]}]"
	}
	for _, tool := range allTools {
		for _, c := range []struct{ name, deployed, patched string }{
			{"target", "targetRefs: [{GATEWAY: waypoint}], ONLY_GET", "targetRefs: [{GATEWAY: waypoint}, {GATEWAY: own}]"},
			{"principal", cartAdmitsWaypoint, strings.Replace(cartAdmitsWaypoint, "waypoint]", "waypoint, "+principalPrefix+"own]", 1)},
			{"second rule", twoRules(principalPrefix + "waypoint"), twoRules(principalPrefix + "waypoint, " + principalPrefix + "own")},
		} {
			t.Run(tool.name+"/"+c.name, func(t *testing.T) {
				r := newShop(t, tool, tool, "namespace")
				r.write(tool, "patch AuthorizationPolicy shop/p {spec: {%s}}", c.deployed)
				r.sync().patchLive("p", c.patched)
				expectLine(t, "a first move", r.plan("apply own cart 10").Unsafe, risk)
				r.execute(r.plan("apply own cart 10")) // as with --force

				status := r.status("own")
				if !strings.Contains(status, "failed policy: AuthorizationPolicy p ") || !strings.Contains(status, risk) {
					t.Errorf("got this status, want a failure for the policy:\n%s", status)
				}
				expectLine(t, "a promotion", r.plan("canary own cart 100").Unsafe, risk)
				expectLine(t, "a rollback", r.plan("canary own cart 0").Unsafe, "")

				r.write(tool, "patch AuthorizationPolicy shop/p {spec: {%s}}", c.patched)
				if status := r.sync().status("own"); strings.Contains(status, risk) {
					t.Errorf("got this status after the commit, want no failure:\n%s", status)
				}
				r.mustRun("canary own cart 100")
			})
		}
	}
}

func TestFixAsksForRollbackIfNoLabelCanHoldService(t *testing.T) {
	r := newShop(t, plainKubectl, plainKubectl, "namespace")
	r.write(plainKubectl, "patch AuthorizationPolicy shop/p {spec: {%s}}", cartAdmitsWaypoint)
	expectLine(t, "a waypoint in the namespace", r.sync().plan("apply own cart 100").Fixes,
		"give Service cart the label istio.io/use-waypoint=waypoint")

	r.write(plainKubectl, "label Namespace /shop istio.io/use-waypoint-namespace=infra")
	admitsShared := strings.Replace(cartAdmitsWaypoint, "ns/shop/", "ns/infra/", 1)
	r.write(plainKubectl, "patch AuthorizationPolicy shop/p {spec: {%s}}", admitsShared)
	expectLine(t, "a waypoint in another namespace", r.sync().plan("apply own cart 100").Fixes,
		`before any revert of that deployment, move Service cart back with "waypoint canary 0%"`)
}

func TestEditOfUnreadableReleaseIsNotChecked(t *testing.T) {
	r := newShop(t, helm3, helm3, "namespace")
	r.write(helm3, "patch AuthorizationPolicy shop/p {spec: {targetRefs: [{GATEWAY: waypoint}], ONLY_GET}}")
	status := func() string {
		return (&scenario{t: t, objects: r.live, version: "1.31.0"}).check("shop", "waypoint")
	}
	const unknown = "not checked: whether the manifest of AuthorizationPolicy p names"
	r.sync()
	if got := status(); strings.Contains(got, unknown) {
		t.Errorf("got this status for a policy that only Helm has written:\n%s", got)
	}
	r.patchLive("p", "targetRefs: [{GATEWAY: waypoint}, {GATEWAY: own}]")
	if got := status(); !strings.Contains(got, unknown) {
		t.Errorf("got this status for an edited policy, want %q:\n%s", unknown, got)
	}
}

func TestAdviceForManagedObjectNamesManifest(t *testing.T) {
	for tool, want := range map[deployTool]string{
		byHand:       "kubectl label namespace shop --overwrite istio.io/use-waypoint-canary-",
		plainKubectl: `merge {"metadata":{"labels":{"istio.io/use-waypoint-canary":null}}} into the manifest of Namespace shop`,
	} {
		r := newShop(t, tool, tool, "namespace")
		r.writeGateway(tool, "own")
		r.write(tool, "label Namespace /shop istio.io/use-waypoint-canary=own")
		if err := r.sync().plan("canary own cart 0").err; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got the error %v, want %q", tool.name, err, want)
		}
	}
}

// A mutating webhook edits each deployment, and comes to own no field. With Helm, that
// looks like an edit by an earlier release of apply, which kept the field's owners.
func TestEditByWebhook(t *testing.T) {
	t.Parallel()
	const onGateway = "targetRefs: [{GATEWAY: waypoint}], ONLY_GET"
	for _, tool := range allTools {
		for _, c := range []struct{ name, deployed, mutated string }{
			{"new field", "ONLY_GET", onGateway},
			{"principal", strings.Replace(cartAdmitsWaypoint, "sa/waypoint", "sa/web", 1), cartAdmitsWaypoint},
		} {
			r := newShop(t, tool, tool, "namespace")
			r.write(tool, "patch AuthorizationPolicy shop/p {spec: {%s}}", c.deployed)
			cluster := &scenario{t: t, objects: r.sync().live}
			cluster.run([]string{"patch", "AuthorizationPolicy", "shop/p", "spec: {" + c.mutated + "}"})
			status, wantsFailure := r.status("waypoint"), tool.manager == "helm"
			if strings.Contains(status, "next sync") != wantsFailure {
				t.Errorf("%s, %s: got this status, want a failure = %v:\n%s", tool.name, c.name, wantsFailure, status)
			}
		}
	}
}

// Client-side apply does not remove the entry of an earlier server-side apply.
func TestKubectlInBothModesPasses(t *testing.T) {
	r := newShop(t, plainKubectl, plainKubectl, "namespace")
	r.write(plainKubectl, "patch AuthorizationPolicy shop/p {spec: {targetRefs: [{GATEWAY: waypoint}], ONLY_GET}}")
	const key = "AuthorizationPolicy shop/p"
	earlier := r.parse(`{manager: kubectl, operation: Apply, fieldsV1: {"f:spec": {"f:rules": {}}}}`)
	owners := append([]jsonObject{earlier}, r.sync().managedFields(key)...)
	r.live[key] = withField(r.live[key], "metadata|managedFields", encodeJSON(owners))
	if status := r.status("waypoint"); strings.Contains(status, "next sync") {
		t.Errorf("got this status, want no failure:\n%s", status)
	}
}
