package generated

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
)

// TestAbsence removes objects from the input of "waypoint authz check", but not
// from the cluster. It verifies that the result is still what happens to the
// request, or is not definite.
func TestAbsence(t *testing.T) {
	var results, definite atomic.Int32
	forEachSeed(t, 3, func(t *testing.T, seed uint64) {
		m := Generate(seed, toolOptions(seed))
		removed := pickRemoved(m, seed)
		requests := Requests(m, seed, 30)
		failIf(t, m, func(m Mesh) string {
			cluster := withAssumptions(m, removed)
			input := slices.DeleteFunc(slices.Clone(cluster), func(o Object) bool { return removed[o.ID()] })
			for i, outcomes := range observe(t, cluster, requests) {
				r := requests[i]
				outcomes = reachable(outcomes)
				if len(outcomes) == 0 || (removed[r.Client] && !isAssumedClient(cluster, input, r.Client)) {
					continue
				}
				result, problem := checkRequest(input.YAML(), r, outcomes)
				// An error asks for the missing destination.
				if problem != "" && (result.Verdict != "" || !removed[r.Target]) {
					requests = requests[i : i+1]
					return fmt.Sprintf("without %v, %s", slices.Sorted(maps.Keys(removed)), problem)
				}
				results.Add(1)
				if result.Verdict == "ALLOW" || result.Verdict == "DENY" {
					definite.Add(1)
				}
			}
			return ""
		})
	})
	t.Logf("%d of %d results are definite", definite.Load(), results.Load())
	if results.Load() >= 300 && definite.Load() < results.Load()/2 {
		t.Error("most results are not definite, want absent objects to matter only where they decide")
	}
}

// pickRemoved returns the IDs of some objects that others refer to or need. It
// keeps the workload db, so that the input never has only policies.
func pickRemoved(m Mesh, seed uint64) map[string]bool {
	r := rand.New(rand.NewPCG(seed, 68))
	removed := map[string]bool{}
	for _, o := range m.OfKind("Namespace", "Gateway", "Service", "Deployment") {
		percent := map[string]int{"Namespace": 45, "Gateway": 35, "Service": 15, "Deployment": 20}[o.Kind()]
		if r.IntN(100) < percent && o.ID() != "Deployment/shop/db" && o.Name() != "cart-v2" {
			removed[o.ID()] = true
		}
	}
	// Assumption: a Service with pods in the input has no others.
	if removed["Deployment/shop/cart-v1"] {
		removed["Deployment/shop/cart-v2"] = true
	}
	return removed
}

// withAssumptions returns m with the removed objects changed so that they meet the
// assumptions in docs/concepts/policy-enforcement.md.
func withAssumptions(m Mesh, removed map[string]bool) Mesh {
	withoutIstioLabels := func(labels map[string]any) {
		maps.DeleteFunc(labels, func(name string, _ any) bool { return strings.Contains(name, "istio") })
	}
	out := make(Mesh, len(m))
	for i, o := range m {
		o = o.Clone()
		out[i] = o
		switch {
		case o.Kind() == "Deployment" && removed[o.ID()]:
			// A missing workload has no Istio labels.
			withoutIstioLabels(o.Map("spec.template.metadata.labels"))
		case o.Kind() == "Deployment" && removed["Namespace//"+o.Namespace()]:
			// A pod's own data plane label takes effect.
			labels := o.Map("spec.template.metadata.labels")
			if labels["istio.io/dataplane-mode"] != nil && labels["sidecar.istio.io/inject"] == nil {
				labels["sidecar.istio.io/inject"] = "false"
			}
		case o.Kind() == "Service" && removed[o.ID()]:
			// A missing Service has no Istio labels and only default settings.
			withoutIstioLabels(o.Map("metadata.labels"))
			delete(o.Map("spec"), "clusterIP")
			ports := o.Get("spec.ports").([]any)
			for j, p := range ports {
				ports[j] = map[string]any{"name": fmt.Sprint("p", j), "port": p.(map[string]any)["port"]}
			}
		case o.Kind() == "Namespace" && removed[o.ID()]:
			assumeNamespace(m, o, removed)
		}
	}
	return out
}

func assumeNamespace(m Mesh, o Object, removed map[string]bool) {
	// A missing Namespace is in the mesh.
	labels := o.Map("metadata.labels")
	if labels["istio-injection"] == nil && labels["istio.io/rev"] == nil && o.Name() != "edge" {
		labels["istio.io/dataplane-mode"] = "ambient"
	}
	// A waypoint exists only if the input mentions it.
	name, _ := labels["istio.io/use-waypoint"].(string)
	id := map[string]string{"waypoint": "Gateway/shop/waypoint", "shared": "Gateway/infra/shared"}[name]
	if removed[id] && !strings.Contains(m.OfKind("AuthorizationPolicy").YAML(), `"name":"`+name+`"`) {
		delete(labels, "istio.io/use-waypoint")
	}
}

// isAssumedClient reports whether a client that is not in the input has the mode
// that check assumes: a sidecar if the input says so, and otherwise ambient mode.
// Without the client's Namespace, check also assumes that DISABLE affects it.
func isAssumedClient(cluster, input Mesh, id string) bool {
	client := cluster.Find(id)
	if client.Kind() == "Gateway" {
		return true
	}
	namespace := "Namespace//" + client.Namespace()
	p := pod{labels: map[string]string{}}
	p.enroll(stringMap(cluster.Find(namespace).Get("metadata.labels")))
	if input.Find(namespace) != nil {
		return p.kind == ambientPod || p.kind == sidecarPod
	}
	return p.kind == ambientPod && !strings.Contains(input.OfKind("PeerAuthentication").YAML(), "DISABLE")
}
