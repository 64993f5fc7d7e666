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
