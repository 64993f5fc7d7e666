//go:build unix

package conformance

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/cli/installation"
	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestReadPoliciesWithoutClusterWideAccess(t *testing.T) {
	const empty = `{"apiVersion": "v1", "kind": "List", "items": []}`
	kubectl := kubectltest.Fake(t, map[string]string{
		"shop -o json":        empty,
		"-n readable -o json": rulePolicy("all, namespace: readable", ""),
	})
	for root, want := range map[string]string{"readable": "shop", "forbidden": ""} {
		c := KubeCluster{Kubectl: kubectl, istio: &installation.Istio{}}
		c.istio.RootNamespace = root
		set, _, unreadable, err := c.ReadPolicies(t.Context(), "shop")
		testutil.NoError(t, err)
		hasPolicy := set.Policy(root, "all") != nil
		if unreadable.Reason == "" || unreadable.ExceptNamespace != want || hasPolicy != (want != "") {
			t.Errorf("%s root namespace: got %+v, and its policy was read: %t", root, unreadable, hasPolicy)
		}
	}
}

func TestReadPoliciesOfSharedWaypoint(t *testing.T) {
	const empty = `{"apiVersion": "v1", "kind": "List", "items": []}`
	script := `case "$*" in
*authorizationpolicies*"-n shop -o json") echo '` + rulePolicy("own, namespace: shop", "") + `' ;;
*--all-namespaces* | *"get namespaces"*) echo 'Error from server (Forbidden): cannot list resource "this"' >&2; exit 1 ;;
*) echo '` + empty + `' ;;
esac`
	c := KubeCluster{Kubectl: kubectltest.Script(t, script), UserNamespace: "shop", istio: &installation.Istio{}}
	c.istio.RootNamespace = "istio-system"
	set, _, unreadable, err := c.ReadPolicies(t.Context(), "infra")
	testutil.NoError(t, err)
	if set.Policy("shop", "own") == nil || unreadable.ExceptNamespace != "shop" {
		t.Errorf("got %d policies and %+v, want the policy of shop and certain results for it", len(set.Policies), unreadable)
	}
}

func TestPendingPodIsNoReplica(t *testing.T) {
	const pods = `{"items": [{"metadata": {"name": "stuck"}, "status": {"phase": "Pending"}},
{"metadata": {"name": "serving"}, "status": {"phase": "Running"}}]}`
	c := KubeCluster{Kubectl: kubectltest.Script(t, "echo '"+pods+"'")}
	if got := c.ReplicaDumps(t.Context(), "shop", "waypoint"); len(got) != 1 || got[0].Name != "serving" {
		t.Errorf("got the replicas %+v, want only serving", got)
	}
}

func TestPodsOfClusterDecideEnforcement(t *testing.T) {
	const enrolled = `"annotations": {"ambient.istio.io/redirection": "enabled"}, `
	for name, test := range map[string]struct {
		metadata, phase string
		want            PolicyStatus
	}{
		"enrolled":          {enrolled, "Running", PolicyAttached},
		"missed by the CNI": {"", "Running", PolicyNotEnforced},
		"starting":          {"", "Pending", PolicyAttached},
		"finished":          {"", "Succeeded", PolicyAttached},
	} {
		pods := fmt.Sprintf(`{"items": [{"apiVersion": "v1", "kind": "Pod", "status": {"phase": %q}, "spec": {"futureField": true},
"metadata": {%s"name": "cart", "namespace": "shop", "labels": {"app": "cart"}}}]}`, test.phase, test.metadata)
		// The Service of the second policy is gone, which must not stop the check.
		objects := ruleMesh + rulePolicy("cart", onCart) + rulePolicy("stale", onService("gone"))
		script := fmt.Sprintf(`case "$*" in
*authorizationpolicies*) echo '%s' ;;
*pods*) echo '%s' ;;
*) echo '{"apiVersion": "v1", "kind": "List", "items": []}' ;;
esac`, objects, pods)
		c := KubeCluster{Kubectl: kubectltest.Script(t, script), istio: &installation.Istio{}}
		set, _, _, err := c.ReadPolicies(t.Context(), "shop")
		testutil.NoError(t, err)
		o := RuleOptions{Options: Options{Gateway: "shop/waypoint"}}
		rules := testutil.Must(CheckRules(t.Context(), set, o, []DumpSource{replicaWith(listenersOf(objects, ""), "envoy")}))
		got := CheckPolicies(set, o, rules)
		if len(got) != 2 || got[0].Status != test.want || got[1].Status != PolicyNotEnforced {
			t.Errorf("%s: got %+v, want the statuses %q and %q", name, got, test.want, PolicyNotEnforced)
		}
	}
}
