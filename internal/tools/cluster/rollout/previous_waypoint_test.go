package rollout

import (
	"fmt"
	"strings"
	"testing"
)

// objectJSON returns an object in the namespace shop.
func objectJSON(apiVersion, kind, name, spec string) string {
	return fmt.Sprintf(`{"apiVersion":%q,"kind":%q,"metadata":{"name":%q,"namespace":"shop"},"spec":{%s}}`, apiVersion, kind,
		name, spec)
}

const (
	onWaypoint = `"targetRefs":[{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"waypoint"}]`
	onCart     = `"targetRefs":[{"group":"","kind":"Service","name":"cart"}]`
	jwtRules   = `"jwtRules":[{"issuer":"login"}]`
	needsToken = `"action":"DENY","rules":[{"from":[{"source":{"notRequestPrincipals":["*"]}}]}]`
)

func authenticationJSON(target string) string {
	return objectJSON("security.istio.io/v1", "RequestAuthentication", "login", target+","+jwtRules)
}

// policyStatus returns the messages of the policy and route checks that fail and
// that warn. The replica has loaded the policies a and b.
func policyStatus(sn *Snapshot, gateway string) (failed, warnings []string) {
	r := &StatusReport{Namespace: "shop", Gateway: gateway}
	loaded := &loadedPolicies{enforced: map[string]bool{"shop/a": true, "shop/b": true}}
	r.checkPolicies(sn, []*proxyStatus{{ready: true, policies: loaded}})
	for _, c := range checksExceptBypass(r) {
		switch c.Result {
		case Failed:
			failed = append(failed, c.Message)
		case Warning:
			warnings = append(warnings, c.Message)
		case Passed:
		}
	}
	return failed, warnings
}

// TestSyncAfterMove verifies that the loss of a target is reported, and that both
// moving again and rolling back repair it. They need --force if that allows a
// denied request.
func TestSyncAfterMove(t *testing.T) {
	web := objectJSON("v1", "Service", "web", `"ports":[{"name":"http","port":80}]`)
	const onlyPUT = `"rules":[{"to":[{"operation":{"methods":["PUT"]}}]}]`
	allowsMore := map[string]bool{"AuthorizationPolicy b": true, "RequestAuthentication login": true}
	for name, manifests := range map[string][]string{
		"AuthorizationPolicy a":       {gatewayPolicy("a", onlyGET, "waypoint")},
		"AuthorizationPolicy b":       {gatewayPolicy("b", onlyGET, "waypoint"), policyJSON("a", onCart+","+onlyPUT)},
		"RequestAuthentication login": {authenticationJSON(onWaypoint), policyJSON("a", onCart+","+needsToken)},
		"WasmPlugin p":                {objectJSON("extensions.istio.io/v1alpha1", "WasmPlugin", "p", onWaypoint+`,"url":"oci://a/b"`)},
	} {
		for _, gateway := range []string{"second", "cart-waypoint"} {
			name, original := name+" at "+gateway, twoWaypoints(t, append(manifests, web))
			o := DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: gateway, TrafficType: "service", TrafficPercent: 100}
			run := func(sn *Snapshot, percent int, unsafe string) *Snapshot {
				o.TrafficPercent = percent
				steps, _, err := Apply(sn, o)
				if err != nil {
					t.Fatal(err)
				}
				expectLine(t, fmt.Sprintf("%s: unsafe at %d%%", name, percent), sn.Effects(nil, gateway, steps).Unsafe, unsafe)
				after := stateAfterSteps(t, sn, steps)
				failed, _ := policyStatus(after, "waypoint")
				expectLine(t, fmt.Sprintf("%s: status at %d%%", name, percent), failed, "")
				return after
			}
			synced := run(original, 100, "")
			synced.policies = original.policies
			synced.extensionResources = original.extensionResources
			lost, _, _ := strings.Cut(name, " at ")
			for _, at := range []string{"waypoint", gateway} {
				failed, _ := policyStatus(synced, at)
				expectLine(t, name+": status of "+at, failed, "to shop/"+gateway+" without "+lost)
			}
			unsafe := ""
			if allowsMore[lost] {
				unsafe = "DENIED -> ALLOWED"
			}
			run(synced, 100, unsafe)
			if got := fmt.Sprint(run(synced, 0, unsafe).Services[0].Metadata.Annotations); got != "map[]" {
				t.Errorf("%s: the annotations after the rollback are %s, want none", name, got)
			}
		}
	}
}

func TestWaypointThatIsMeantToDiffer(t *testing.T) {
	web := objectJSON("v1", "Service", "web", `"ports":[{"name":"http","port":80}]`)
	old := gatewayPolicy("a", onlyGET, "waypoint")
	for _, c := range []struct{ name, annotation, policy, failure, warning string }{
		{name: "labeled by hand", warning: "without AuthorizationPolicy a"},
		{name: "own policy", policy: gatewayPolicy("b", denyPOST, "second")},
		{name: "moved", annotation: "gowaypoint.io/waypoint-before: waypoint", failure: "was DENIED and is now ALLOWED"},
		{name: "move declared complete", annotation: "gowaypoint.io/waypoint-before: waypoint, gowaypoint.io/moved: 'false'"},
		{name: "moved with a copy", annotation: "gowaypoint.io/moved: 'true'", policy: gatewayPolicy("b", onlyGET, "second")},
		{name: "the Service has the same rule", annotation: "gowaypoint.io/moved: 'true'", policy: policyJSON("b", onCart+","+onlyGET)},
	} {
		sn := twoWaypoints(t, []string{web, old, c.policy}, withWaypoint(cartService, "second"),
			withAnnotations(cartService, c.annotation))
		failed, warnings := policyStatus(sn, "second")
		expectLine(t, c.name+": failures", failed, c.failure)
		expectLine(t, c.name+": warnings", warnings, c.warning)
	}
}

func TestRollbackKeepsPolicyOfNewWaypoint(t *testing.T) {
	sn := twoWaypoints(t, []string{gatewayPolicy("b", onlyGET, "second")}, withWaypoint(cartService, "second"),
		withAnnotations(cartService, "gowaypoint.io/moved: 'true'"))
	steps, _, err := PlanCanaryTrafficShift(sn, DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second"})
	if err != nil {
		t.Fatal(err)
	}
	expectLine(t, "canary 0%", sn.Effects(nil, "second", steps).Unsafe, "would stop enforcing AuthorizationPolicy shop/b")
}
