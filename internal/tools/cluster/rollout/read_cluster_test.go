package rollout

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/kube/installation"
	"github.com/gowaypoint/gowaypoint/internal/kube/kubectl/kubectltest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestReadRelatedNamespaces(t *testing.T) {
	t.Parallel()
	items := func(objects ...string) string { return `{"items":[` + strings.Join(objects, ",") + `]}` }
	namespace := func(name, labels string) string {
		return `{"kind":"Namespace","metadata":{"name":"` + name + `","labels":{` + labels + `}}}`
	}
	contents := func(name string) string {
		return strings.Join(namespaceKinds, ",") + " --show-managed-fields -n " + name
	}
	meshWide := strings.Join(meshWideKinds, ",") + " -n istio-system"
	const uses = `"istio.io/use-waypoint":"w","istio.io/use-waypoint-namespace":`
	type outputs = map[string]string
	for _, c := range []struct {
		name    string
		outputs outputs // an empty value denies the call
		want    string
	}{
		{"alone", nil, "users [], others [], 1 mesh-wide"},
		{
			"users", outputs{
				waypointNamespaceLabel + "=shop": items(namespace("web", ""), namespace("shop", "")),
				canaryNamespaceLabel + "=shop":   items(`{"kind":"Service","metadata":{"namespace":"api"}}`),
			}, "users [api web], others [api web], 1 mesh-wide",
		},
		{"shared waypoint", outputs{"namespace shop": namespace("shop", uses+`"infra"`)}, "users [], others [infra], 1 mesh-wide"},
		{
			"waypoints of a Service", outputs{contents("shop"): items(`{"kind":"Service","metadata":{"namespace":"shop","labels":{` + uses +
				`"a","istio.io/use-waypoint-canary":"w","istio.io/use-waypoint-canary-namespace":"b"}}}`)},
			"users [], others [a b], 1 mesh-wide",
		},
		{"users are hidden", outputs{waypointNamespaceLabel + "=shop": ""}, "users [], others [], 1 mesh-wide, unknown users"},
		{"root namespace is hidden", outputs{meshWide: ""}, "users [], others [], 0 mesh-wide, unknown mesh"},
		{"mesh configuration is hidden", outputs{"istio -n istio-system": ""}, "users [], others [], 1 mesh-wide, unknown mesh"},
		{
			"hidden waypoint in the root namespace", outputs{"namespace shop": namespace("shop", uses+`"istio-system"`), meshWide: ""},
			"users [], others [istio-system], 0 mesh-wide, unknown mesh",
		},
		{"only pods", outputs{contents("shop"): "", "json pods --show-managed-fields -n shop": items()}, "users [], others [], 1 mesh-wide, unknown routes"},
		{"no pods", outputs{contents("shop"): ""}, "missing permission"},
		{"broken namespace", outputs{"namespace shop": "?"}, "did not print the expected JSON"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			all := outputs{
				"namespace shop":                 namespace("shop", ""),
				contents("shop"):                 items(),
				meshWide:                         items(policyJSON("a", "")),
				"istio -n istio-system":          `{"data":{"mesh":""}}`,
				waypointNamespaceLabel + "=shop": items(),
				canaryNamespaceLabel + "=shop":   items(),
			}
			for _, name := range []string{"a", "b", "api", "web", "infra"} {
				all[contents(name)] = items()
			}
			maps.Copy(all, c.outputs)
			maps.DeleteFunc(all, func(_, output string) bool { return output == "" })
			sn, err := ReadNamespace(t.Context(), kubectltest.Fake(t, all), installation.Options{Namespace: "shop"})
			if !strings.HasPrefix(c.want, "users") {
				if !strings.Contains(fmt.Sprint(err), c.want) {
					t.Errorf("got error %v, want %q", err, c.want)
				}
				return
			}
			testutil.NoError(t, err)
			if got := describeRelated(sn); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
			if n := sn.readOther("api"); n.namespaceName() != "api" || sn.readOther("api") != n {
				t.Errorf("readOther returned namespace %q, or read it twice", n.namespaceName())
			}
			if sn.readOther("shop") != sn {
				t.Error("readOther read the waypoint's namespace again")
			}
		})
	}
}

func describeRelated(sn *Snapshot) string {
	var others []string
	for _, n := range sn.others {
		others = append(others, n.namespaceName())
	}
	text := fmt.Sprintf("users %v, others %v, %d mesh-wide", sn.users, others, len(sn.meshWide))
	if sn.usersErr != nil {
		text += ", unknown users"
	}
	if sn.meshWideErr != nil {
		text += ", unknown mesh"
	}
	if sn.routesErr != nil {
		text += ", unknown routes"
	}
	return text
}
