//go:build unix

package conformance

import (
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
