package manifest

import (
	"fmt"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestSelectorsSurviveRelease(t *testing.T) {
	object := func(apiVersion, kind, name, labels, spec string) string {
		return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s, namespace: shop, labels: {%s}}, spec: {%s}}\n",
			apiVersion, kind, name, labels, spec)
	}
	deployment := func(name, selector, more string) string {
		return object("apps/v1", "Deployment", name, "",
			"selector: {matchLabels: {"+selector+"}}, template: {metadata: {labels: {"+selector+", "+more+"}}}")
	}
	pod := func(labels string) string { return object("v1", "Pod", "a", labels, "") }
	service := func(name, selector string) string {
		return object("v1", "Service", name, "", "selector: {"+selector+"}")
	}
	for _, c := range []struct{ name, input, want string }{
		{"Helm's labels", deployment("a", "app: a", "helm.sh/chart: a-1, app.kubernetes.io/version: v1, team: x"), "app:a"},
		{"version in the controller's selector", deployment("a", "app: a, version: v1", ""), "app:a"},
		{"two versions", deployment("a", "app: a, version: v1", "") + deployment("b", "app: a, version: v2", ""), "app:a version:v1"},
		{
			"one selector for two workloads",
			deployment("a", "app: a", "role: worker, chart: a-1") + deployment("b", "app: a", "role: web, chart: a-2"), "app:a role:worker",
		},
		{"Job", pod("app: a, job-name: a-29, controller-uid: x1, batch.kubernetes.io/controller-uid: x1"), "app:a"},
		{"Rollout", pod("app: a, role: blue, rollouts-pod-template-hash: x1"), "app:a"},
		{"Rollout without a conventional label", pod("svc: a, role: stable, rollouts-pod-template-hash: x1"), "svc:a"},
		{"only a version", pod("version: v1"), "version:v1"},

		{"Service", service("a", "app: a, helm.sh/chart: a-1, rollouts-pod-template-hash: x1"), "app:a"},
		{"blue-green Service", service("a", "app: a, version: blue") + deployment("green", "app: a, version: green", ""), "app:a"},
		{"Service for each version", service("a", "app: a, version: v1") + service("b", "app: a, version: v2"), "app:a version:v1"},
	} {
		set := testutil.Must(Read([]SourceFile{{Name: "m.yaml", Data: []byte(c.input)}}, Options{}))
		var got map[string]string
		if s := set.Service(istio.Object{Kind: "Service", Namespace: "shop", Name: "a"}); s != nil {
			got = set.SelectorForService(s)
		} else {
			got = set.SelectorFor(set.Workloads("shop")[0])
		}
		if want := "map[" + c.want + "]"; fmt.Sprint(got) != want {
			t.Errorf("%s: selector = %v, want %s", c.name, got, want)
		}
	}
}
