package rollout

import (
	"strings"
	"testing"
)

const gatewayRefJSON = `{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"waypoint"}`

// resourcesWithGatewayTargetRefs are policies and extensions that target a
// Gateway by name, most of them the namespace's waypoint.
var resourcesWithGatewayTargetRefs = []string{
	`{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1","metadata":{"name":"gateway","namespace":"shop"},"spec":{"targetRefs":[` + gatewayRefJSON + `],"rules":[{}]}}`,
	`{"kind":"RequestAuthentication","apiVersion":"security.istio.io/v1","metadata":{"name":"login","namespace":"shop"},"spec":{"targetRef":` + gatewayRefJSON + `}}`,
	`{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1","metadata":{"name":"other","namespace":"shop"},"spec":{"targetRefs":[{"kind":"Gateway","name":"other"}]}}`,
	`{"kind":"EnvoyFilter","apiVersion":"networking.istio.io/v1alpha3","metadata":{"name":"lua","namespace":"shop"},"spec":{"targetRefs":[` + gatewayRefJSON + `]}}`,
	`{"kind":"WasmPlugin","apiVersion":"extensions.istio.io/v1alpha1","metadata":{"name":"both","namespace":"shop"},"spec":{"targetRefs":[` + gatewayRefJSON + `,{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"cart-waypoint"}]}}`,
}

// TestApplyRetargetsPoliciesFirst verifies that the policies and extensions of
// a Service's old waypoint are applied to the new waypoint before any traffic
// moves.
func TestApplyRetargetsPoliciesFirst(t *testing.T) {
	const both = `"targetRefs":[` + gatewayRefJSON +
		`,{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"cart-waypoint"}]}}'` + "\n"
	const attached = `patch authorizationpolicy.security.istio.io gateway -n shop --type merge -p '{"spec":{` + both +
		`patch requestauthentication.security.istio.io login -n shop --type merge -p '{"spec":{"targetRef":null,` +
		both +
		`patch envoyfilter.networking.istio.io lua -n shop --type merge -p '{"spec":{` + both
	sn := shopNamespaceState(t, "waypoint", resourcesWithGatewayTargetRefs...)
	o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100}
	steps, notes, err := Apply(sn, o)
	got := mutatingCommands(steps)
	if err != nil {
		t.Fatal(err)
	}
	if want := attached + "apply"; !strings.HasPrefix(got, want) {
		t.Errorf("commands:\n%s\nwant the policies retargeted first:\n%s", got, want)
	}
	if want := "add this targetRef to its manifest"; !strings.Contains(strings.Join(notes, "\n"), want) {
		t.Errorf("notes = %q, want one with %q", notes, want)
	}
	if lost := sn.Effects(nil, "cart-waypoint", steps).Unsafe; len(lost) > 0 {
		t.Errorf("got unsafe changes %q, want none", lost)
	}
	// At 0% no traffic moves, so no policy needs to be retargeted.
	o.TrafficPercent = 0
	const onlyWaypoint = "apply -f -\n" +
		"annotate service cart-waypoint -n shop --overwrite gowaypoint.io/accounts-at-zero-percent=cart"
	if steps, _, err = Apply(sn, o); err != nil || mutatingCommands(steps) != onlyWaypoint {
		t.Errorf("Apply() = %v\n%s\nwant only:\n%s", err, mutatingCommands(steps), onlyWaypoint)
	}
}

// TestRolloutFailsIfPolicyCannotMoveToNewWaypoint verifies that a Service is
// not moved if a resource that applies to its current waypoint cannot be
// applied to the new one.
func TestRolloutFailsIfPolicyCannotMoveToNewWaypoint(t *testing.T) {
	for want, change := range map[string]func(*Snapshot){
		"waypoint in namespace infra": func(sn *Snapshot) {
			sn.Services[0].Metadata.Labels = map[string]string{useWaypointLabel: "a", waypointNamespaceLabel: "infra"}
		},
		"Istio's maximum of 16 targetRefs": func(f *Snapshot) {
			f.extensionResources = parseState(t,
				`{"kind":"EnvoyFilter","metadata":{"name":"lua","namespace":"shop"},"spec":{"targetRefs":[`+
					gatewayRefJSON+strings.Repeat(`,{"kind":"Service","name":"x"}`, 15)+`]}}`).extensionResources
		},
		"NetworkPolicy web restricts access": func(f *Snapshot) {
			f.networkPolicies = parseState(t, `{"kind":"NetworkPolicy","metadata":{"name":"all"}}
{"kind":"NetworkPolicy","metadata":{"name":"web"},"spec":{"podSelector":{"matchLabels":{"gateway.networking.k8s.io/gateway-name":"waypoint"}}}}`).networkPolicies
		},
	} {
		f := shopNamespaceState(t, "waypoint",
			`{"kind":"Gateway","metadata":{"name":"cart-waypoint","namespace":"shop"},"spec":{"gatewayClassName":"istio-waypoint"}}`)
		change(f)
		for _, percent := range []int{10, 100} {
			o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: percent}
			if steps, _, err := Apply(f, o); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("apply: want %q: %v\n%s", want, err, mutatingCommands(steps))
			}
			if steps, _, err := PlanCanaryTrafficShift(f, o); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("canary: want %q: %v\n%s", want, err, mutatingCommands(steps))
			}
		}
	}
	f := shopNamespaceState(t, "waypoint",
		`{"kind":"NetworkPolicy","metadata":{"name":"web"},"spec":{"podSelector":{"matchExpressions":[{"key":"gateway.networking.k8s.io/gateway-name","operator":"In","values":["waypoint","cart-waypoint"]}]}}}`)
	if _, _, err := Apply(f, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100}); err != nil {
		t.Error(err)
	}
}

func TestDeleteRestoresPodWaypoint(t *testing.T) {
	sn := shopNamespaceState(t, "", objectJSON(gatewayAPI, "Gateway", "old", `"gatewayClassName":"istio-waypoint"`))
	sn.Pods[0].Metadata.Labels[useWaypointLabel] = "old"
	steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "workload", TrafficPercent: 100})
	got := mutatingCommands(steps)
	if err != nil || !strings.Contains(got,
		`{"annotations":{"gowaypoint.io/waypoint-before":"old"},"labels":{"istio.io/use-waypoint":"cart-waypoint"}}`) {
		t.Errorf("commands = %v\n%s\nwant a patch that records the previous waypoint", err, got)
	}
	sn = stateAfterSteps(t, sn, steps)
	sn.Pods[0].Metadata.Labels[useWaypointLabel] = "cart-waypoint"
	sn.Pods[0].Metadata.Annotations = map[string]string{previousWaypointAnnotation: "old"}
	steps, _, err = DeleteSteps(sn, "cart-waypoint")
	if got := mutatingCommands(steps); err != nil || !strings.Contains(got,
		`patch deployment cart -n shop --type merge -p '{"spec":{"template":{"metadata":{"annotations":{"gowaypoint.io/waypoint-before":null},"labels":{"istio.io/use-waypoint":"old"}}}}}'`) {
		t.Errorf("commands = %v\n%s\nwant a patch that restores the previous waypoint", err, got)
	}
}
