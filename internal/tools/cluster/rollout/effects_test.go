package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl"
)

func policyJSON(name, spec string) string {
	return `{"kind":"AuthorizationPolicy","apiVersion":"security.istio.io/v1","metadata":{"name":"` + name +
		`","namespace":"shop"},"spec":{` + spec + `}}`
}

// admit returns a policy for the cart pods that lists the given accounts.
func admit(action string, accounts ...string) string {
	return policyJSON("pods", `"action":"`+action+`","selector":{"matchLabels":{"app":"cart"}},"rules":[{"from":[{`+
		`"source":{"principals":["cluster.local/ns/shop/sa/`+strings.Join(accounts, `","cluster.local/ns/shop/sa/`)+
		`"]}}]}]`)
}

func TestEffectsOfApply(t *testing.T) {
	const onNew = `"targetRefs":[{"group":"gateway.networking.k8s.io","kind":"Gateway","name":"cart-waypoint"}]`
	for _, c := range []struct {
		name, waypoint, policy string
		percent                int
		unsafe, other          string // other is in a fix or an intended change
	}{
		{"ordinary move", "waypoint", "", 100, "", ""},
		{"first waypoint", "", "", 100, "", "ALLOWED -> DENIED"},
		{"pods admit the old one", "waypoint", admit("ALLOW", "waypoint"), 100, "ALLOWED -> DENIED",
			`["cluster.local/ns/shop/sa/waypoint","cluster.local/ns/shop/sa/cart-waypoint"]`},
		{"the same as a canary", "waypoint", admit("ALLOW", "waypoint"), 1, "ALLOWED -> DENIED", "kubectl patch"},
		{"the same without traffic", "waypoint", admit("ALLOW", "waypoint"), 0, "", ""},
		{"pods admit both", "waypoint", admit("ALLOW", "waypoint", "cart-waypoint"), 100, "", ""},
		{"pods deny the old one", "waypoint", admit("DENY", "waypoint"), 100, "DENIED -> ALLOWED", "kubectl patch"},
		{"pods admit a client", "", admit("ALLOW", "web"), 100, "ALLOWED -> DENIED", "sa/cart-waypoint"},
		{"pods deny a client", "", admit("DENY", "web"), 100, "DENIED -> ALLOWED", "copy the rules"},
		{"new one allows more", "waypoint", policyJSON("all", onNew+`,"rules":[{}]`), 50, "DENIED -> ALLOWED", "same"},
	} {
		sn := shopNamespaceState(t, c.waypoint, c.policy)
		steps, _, err := Apply(sn,
			DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: c.percent})
		if err != nil {
			t.Fatal(err)
		}
		e := sn.Effects(kubectl.DefaultCommand, "cart-waypoint", steps)
		if (len(e.Unsafe) > 0) != (c.unsafe != "") || !strings.Contains(fmt.Sprint(e.Unsafe), c.unsafe) {
			t.Errorf("%s: unsafe changes = %q, want %q", c.name, e.Unsafe, c.unsafe)
		}
		if got := fmt.Sprint(e.Fixes, e.Intended); !strings.Contains(got, c.other) {
			t.Errorf("%s: fixes and intended changes = %s, want %q among them", c.name, got, c.other)
		}
	}
}

func TestBrokenCanaryCanOnlyShrink(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint", admit("ALLOW", "waypoint"))
	o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 10}
	steps, _, err := Apply(sn, o)
	if err != nil {
		t.Fatal(err)
	}
	sn = stateAfterSteps(t, sn, steps)
	for _, o.TrafficPercent = range []int{0, 5, 50, 100} {
		steps, _, err := PlanCanaryTrafficShift(sn, o)
		unsafe := sn.Effects(nil, "cart-waypoint", steps).Unsafe
		if want := o.TrafficPercent > 10; err != nil || (len(unsafe) > 0) != want {
			t.Errorf("from 10%% to %d%%: got %q and error %v, want unsafe %v", o.TrafficPercent, unsafe, err, want)
		}
	}
}

func TestDeleteOfSharedWaypoint(t *testing.T) {
	const infra = `{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"infra"}}
{"kind":"Gateway","apiVersion":"gateway.networking.k8s.io/v1","metadata":{"name":"shared","namespace":"infra"},` +
		`"spec":{"gatewayClassName":"istio-waypoint",` +
		`"listeners":[{"protocol":"HBONE","allowedRoutes":{"namespaces":{"from":"All"}}}]}}`
	for want, change := range map[string]func(*Snapshot){
		"stop enforcing AuthorizationPolicy shop/read": func(sn *Snapshot) {
			sn.users = []string{"shop"}
			sn.others = []*Snapshot{shopNamespaceState(t, `shared","istio.io/use-waypoint-namespace":"infra`)}
		},
		"cannot be searched":  func(f *Snapshot) { f.usersErr = errors.New("forbidden") },
		"is unknown: no luck": func(f *Snapshot) { f.unread = map[string]error{policyKind: errors.New("no luck")} },
		"[]":                  func(*Snapshot) {},
	} {
		f := parseState(t, infra)
		change(f)
		steps, _, err := DeleteSteps(f, "shared")
		if got := fmt.Sprint(f.Effects(nil, "shared", steps).Unsafe); err != nil || !strings.Contains(got, want) {
			t.Errorf("delete: got %s and error %v, want %q", got, err, want)
		}
	}
}

func TestDeleteWaitsForPods(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	steps, _, err := Apply(sn,
		DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "all", TrafficPercent: 100})
	if err != nil {
		t.Fatal(err)
	}
	steps, _, err = DeleteSteps(stateAfterSteps(t, sn, steps), "cart-waypoint")
	if err != nil {
		t.Fatal(err)
	}
	const want = "while kubectl get pods -n shop -l 'istio.io/use-waypoint=cart-waypoint,"
	if got := steps[len(steps)-3].ShellCommand(kubectl.DefaultCommand); !strings.HasPrefix(got, want) {
		t.Errorf("the step before the deletion is %s, want %s...", got, want)
	}
}

func TestApplyInheritsParameters(t *testing.T) {
	sn := shopNamespaceState(t, "old", `{"kind":"Gateway","metadata":{"name":"old","namespace":"shop"},"spec":{`+
		`"gatewayClassName":"istio-waypoint","infrastructure":{"parametersRef":{"kind":"ConfigMap","name":"big"}}}}`)
	steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service"})
	if err != nil || !strings.Contains(steps[0].StdinManifest, "name: big") {
		t.Errorf("got %+v and error %v, want a Gateway with the old parametersRef", steps, err)
	}
}

func TestCanaryResumesInterruptedRollback(t *testing.T) {
	sn := shopNamespaceState(t, "waypoint")
	o := DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "service", TrafficPercent: 100}
	steps, _, _ := Apply(sn, o)
	sn = stateAfterSteps(t, sn, steps)
	rollback, _, _ := PlanCanaryTrafficShift(sn, DedicatedWaypointOptions{ServiceAccount: "cart"})
	for i := range rollback {
		interrupted := stateAfterSteps(t, sn, rollback[:i])
		steps, _, err := PlanCanaryTrafficShift(interrupted, o)
		if got := stateAfterSteps(t, interrupted, steps).formatWaypointsOfTestService(); got != "cart-waypoint" {
			t.Errorf("after %d steps: canary 100%% leads to %q (error %v), want cart-waypoint", i, got, err)
		}
	}
}

func TestStatusChecksPolicies(t *testing.T) {
	target := func(kind, name string) string {
		group := map[string]string{"Gateway": "gateway.networking.k8s.io"}[kind]
		return policyJSON("more", fmt.Sprintf(`"targetRefs":[{"group":%q,"kind":%q,"name":%q}],"rules":[{}]`, group,
			kind, name))
	}
	const read = `{"rules":{"policies":{"ns[shop]-policy[read]-rule[0]":{}}}}`
	for _, c := range []struct{ name, policy, dump, want string }{
		{"healthy", "", read, ""},
		{"not loaded", "", "{}", "policy=failed"},
		{"loaded as a dry run", "", strings.Replace(read, "rules", "shadow_rules", 1), "policy=failed"},
		{"bad provider", "", `{"istio-ext-authz-ns[shop]-policy[read]-rule[0]-deny-due-to-bad-CUSTOM-action":{}}`,
			"policy=failed"},
		{"missing Service", target("Service", "carts"), read, "policy=failed"},
		{"missing Gateway", target("Gateway", "gone"), read, "policy=failed"},
		{"pods admit the waypoint", admit("ALLOW", "waypoint"), read, ""},
		{"pods deny the waypoint", admit("ALLOW", "other"), read, "policy=failed"},
	} {
		loaded, err := readLoadedPolicies(func(string) ([]byte, error) { return []byte(c.dump), nil })
		if err != nil {
			t.Fatal(err)
		}
		r := &StatusReport{Namespace: "shop", Gateway: "waypoint"}
		sn := shopNamespaceState(t, "waypoint", c.policy)
		// That Service reaches the pods of cart without its policy.
		sn.Services = slices.DeleteFunc(sn.Services, func(s kubeObject) bool { return s.Metadata.Name == "all" })
		r.checkPolicies(sn, []*proxyStatus{{ready: true, policies: loaded}})
		if got := formatFailuresAndWarnings(t, r); got != c.want {
			t.Errorf("%s: failures and warnings = %q, want %q\n%+v", c.name, got, c.want, r.Checks)
		}
	}
}

func TestEffectsOfUnreadInput(t *testing.T) {
	forbidden := errors.New("forbidden")
	for name, c := range map[string]struct {
		change             func(*Snapshot)
		deleted            string
		unsafe, notChecked string
	}{
		"routes":             {change: func(sn *Snapshot) { sn.routesErr = forbidden }, notChecked: "routes in namespace shop"},
		"mesh-wide policies": {change: func(sn *Snapshot) { sn.meshWideErr = forbidden }, notChecked: "mesh-wide policies"},
		"the same without a waypoint left": {
			change:     func(sn *Snapshot) { sn.meshWideErr = forbidden },
			deleted:    "waypoint",
			unsafe:     "would have no waypoint to enforce mesh-wide policies",
			notChecked: "mesh-wide policies",
		},
		"users of a waypoint that is not shared": {change: func(sn *Snapshot) { sn.usersErr = forbidden }},
		"an unrelated namespace": {
			change: func(sn *Snapshot) {
				sn.others = []*Snapshot{parseState(t, `{"kind":"Namespace","apiVersion":"v1","metadata":{"name":"web"}}`)}
				sn.others[0].unread = map[string]error{policyKind: forbidden}
			},
			notChecked: "namespace web: forbidden",
		},
		"an invalid policy": {
			change: func(sn *Snapshot) { sn.policies = parseState(t, policyJSON("a", `"ruls":[]`)).policies },
			unsafe: "the effect on requests is unknown",
		},
	} {
		sn := twoWaypoints(t, nil)
		c.change(sn)
		deleted := cmp.Or(c.deleted, "second")
		steps, _, err := DeleteSteps(sn, deleted)
		if err != nil {
			t.Fatal(err)
		}
		e := sn.Effects(nil, deleted, steps)
		expectLine(t, name+": unsafe", e.Unsafe, c.unsafe)
		expectLine(t, name+": not checked", e.NotChecked, c.notChecked)
	}
}

// TestDeleteKeepsPodAddressesProtected verifies that the return to a waypoint for
// Services is unsafe if the deleted one enforces a policy for the pods' addresses.
func TestDeleteKeepsPodAddressesProtected(t *testing.T) {
	for policy, want := range map[string]string{
		policyJSON("a", onCart+","+denyPOST):     "",
		gatewayPolicy("a", denyPOST, "waypoint"): "to another waypoint first, or delete the policies",
	} {
		sn := twoWaypoints(t, []string{policy})
		steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "all", TrafficPercent: 100})
		if err != nil {
			t.Fatal(err)
		}
		sn = stateAfterSteps(t, sn, steps)
		if steps, _, err = DeleteSteps(sn, "cart-waypoint"); err != nil {
			t.Fatal(err)
		}
		expectLine(t, policy, sn.Effects(nil, "cart-waypoint", steps).Fixes, want)
	}
}

func TestFixNamesServiceAccountOfWaypoint(t *testing.T) {
	policy := policyJSON("pods", `"selector":{"matchLabels":{"app":"cart"}},"rules":[{"from":[{"source":{"serviceAccounts":["shop/waypoint"]}}]}]`)
	sn := twoWaypoints(t, []string{policy}, withSpec("Pod/second-0", "serviceAccountName: edge"))
	steps, _, err := PlanCanaryTrafficShift(sn,
		DedicatedWaypointOptions{ServiceAccount: "cart", WaypointName: "second", TrafficPercent: 100})
	if err != nil {
		t.Fatal(err)
	}
	expectLine(t, "fixes", sn.Effects(nil, "second", steps).Fixes, `["shop/waypoint","shop/edge"]`)
}

// TestUnprovedChangeIsUnsafe rolls back to a policy that denies every request too,
// but only because ten headers cannot all have different ones of nine values.
func TestUnprovedChangeIsUnsafe(t *testing.T) {
	t.Parallel()
	const headers = 10
	var values, rules []string
	for value := range headers - 1 {
		values = append(values, fmt.Sprintf(`"%d"`, value))
	}
	condition := func(header int, field string, values ...string) string {
		return fmt.Sprintf(`{"key":"request.headers[h%d]",%q:[%s]}`, header, field, strings.Join(values, ","))
	}
	for a := range headers {
		rules = append(rules, `{"when":[`+condition(a, "notValues", values...)+`]}`)
		for b := range a {
			for _, value := range values {
				rules = append(rules, `{"when":[`+condition(a, "values", value)+","+condition(b, "values", value)+`]}`)
			}
		}
	}
	policies := []string{
		gatewayPolicy("a", `"action":"DENY","rules":[`+strings.Join(rules, ",")+`]`, "waypoint"),
		gatewayPolicy("b", `"action":"DENY","rules":[{}]`, "second"),
	}
	sn := twoWaypoints(t, policies, withWaypoint(cartService, "second"))
	steps, _, err := DeleteSteps(sn, "second")
	if err != nil {
		t.Fatal(err)
	}
	expectLine(t, "unsafe", sn.Effects(nil, "second", steps).Unsafe, "too many combinations")
}

func TestFixForPodsTargetsTheGateway(t *testing.T) {
	sn := shopNamespaceState(t, "", admit("DENY", "web"))
	steps, _, err := Apply(sn, DedicatedWaypointOptions{ServiceAccount: "cart", TrafficType: "all", TrafficPercent: 100})
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(sn.Effects(kubectl.DefaultCommand, "cart-waypoint", steps).Fixes)
	if !strings.Contains(got, "targetRefs name Gateway shop/cart-waypoint") || strings.Contains(got, "targetRefs name Workload") {
		t.Errorf("fixes = %s, want targetRefs that name the Gateway, and none that name a workload", got)
	}
}
