package generated

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// TestDiffOfPartialInput edits a policy so that istiod's configuration decides a request
// differently. It verifies that "waypoint authz diff" never gives a plain proof for that
// edit, whichever other objects and labels its input lacks. Unlike [TestAbsence], it does
// not make the mesh meet any assumption.
func TestDiffOfPartialInput(t *testing.T) {
	var changed, incomplete, masked atomic.Int32
	forEachSeed(t, 6, func(t *testing.T, seed uint64) {
		g := &generator{Rand: rand.New(rand.NewPCG(seed, 69))}
		g.mesh = Generate(seed, Options{})
		if seed%3 != 0 {
			g.closeCart()
		}
		before := g.mesh
		after, request := g.findEffectiveEdit(t, seed)
		for i := 0; after != nil && i < 20; i++ {
			omit := g.pickOmissions(before)
			// Without a known release, an edit can also be incomplete because of that.
			out, code := runAuthz(omit(before).YAML(), "diff", "-", writeMesh(t, omit(after)), "--istio", istio.Newest.String())
			firstLine, _, _ := strings.Cut(out, "\n")
			switch {
			case code == 1:
				changed.Add(1)
			case strings.HasPrefix(firstLine, "incomplete:"):
				incomplete.Add(1)
			case code == 0 && strings.Contains(firstLine, "the edited policies alone would change decisions"):
				masked.Add(1)
			default:
				t.Fatalf("diff = %q with exit code %d, but the decision for %v changes\nold input:\n%s\nnew policies:\n%s\nwhole old mesh:\n%s",
					out, code, request, omit(before).YAML(), after.OfKind("AuthorizationPolicy").YAML(), before.YAML())
			}
		}
	})
	t.Logf("changes: %d, incomplete: %d, only the policies alone differ: %d", changed.Load(), incomplete.Load(), masked.Load())
	if n := meshes(6); n >= 12 && (int(changed.Load()) < 5*n || masked.Load() > changed.Load()/4) {
		t.Error("diff rarely shows the change, want that to be the most common result")
	}
}

// closeCart gives the Service cart the usual setup: a waypoint checks its clients and their
// tokens, and its pods admit only that waypoint.
func (g *generator) closeCart() {
	id := g.pick("shop/waypoint", "shop/cart-waypoint", "shop/l7", "infra/waypoint", "infra/shared")
	namespace, name, _ := strings.Cut(id, "/")
	g.mesh = slices.DeleteFunc(g.mesh, func(o Object) bool { return o.Kind() == "AuthorizationPolicy" && g.chance(70) })
	g.mesh = g.mesh.With(NewObject("Gateway", id, "", "gatewayClassName: istio-waypoint, "+
		"listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: {namespaces: {from: All}}}]"))
	labels := "istio.io/use-waypoint: " + name + ", istio.io/use-waypoint-namespace: " + namespace
	cart := g.mesh.Find("Service/shop/cart").Clone()
	clear(cart.Map("metadata.labels"))
	if g.chance(50) {
		cart.Map("metadata")["labels"] = NewObject("Service", "cart", labels, "").Get("metadata.labels")
		labels = g.maybe(50, useWaypoint)
	}
	g.mesh = g.mesh.With(cart).With(NewObject("Namespace", "shop", join(ambient, labels), ""))

	const onCart = "targetRefs: [{kind: Service, name: cart}], "
	onGateway := "targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: " + name + "}], "
	jwtRules := "jwtRules: [{issuer: login, jwks: '" + jwks() + "'}]"
	if g.chance(50) {
		g.add("RequestAuthentication", "shop/login", "", onCart+jwtRules)
	} else {
		g.add("RequestAuthentication", namespace+"/login", "", onGateway+jwtRules)
	}
	source := g.pick("principals: [cluster.local/ns/"+namespace+"/sa/"+name+"]", "serviceAccounts: ["+id+"]")
	g.add("AuthorizationPolicy", "shop/cart-pods", "",
		join(g.maybe(80, "selector: {matchLabels: {app: cart}}"), "rules: [{from: [{source: {"+source+"}}]}]"))
	g.add("AuthorizationPolicy", "shop/cart", "",
		onCart+"rules: [{from: [{source: {principals: [cluster.local/ns/web/sa/front]}}], to: [{operation: {methods: [GET]}}]}]")
}

// findEffectiveEdit returns the mesh after an edit to one policy, and a request whose
// decision that changes. It returns a nil mesh if several edits had no effect.
func (g *generator) findEffectiveEdit(t *testing.T, seed uint64) (Mesh, Request) {
	t.Helper()
	requests := Requests(g.mesh, seed, 100)
	was := observe(t, g.mesh, requests)
	for range 4 {
		after := g.editPolicy()
		for i, is := range observe(t, after, requests) {
			if _, _, changed := Changed(was[i], is); changed && isStable(t, requests[i], g.mesh, after) {
				return after, requests[i]
			}
		}
	}
	return nil, Request{}
}

// editPolicy returns the mesh after a policy was added, deleted, replaced or given a rule.
func (g *generator) editPolicy() Mesh {
	policies := g.mesh.OfKind("AuthorizationPolicy")
	p := policies[len(policies)-1].Clone()
	if g.chance(40) {
		p = policies[g.IntN(len(policies))].Clone()
	}
	switch {
	case g.chance(15):
		return g.mesh.Without(p.ID())
	case g.chance(35) || p.Text("spec.action") == "CUSTOM":
		other := &generator{Rand: g.Rand}
		other.addPolicy(g.pick(p.Name(), "added"))
		return g.mesh.With(other.mesh[0])
	}
	rule := g.pick("", "to: [{operation: {methods: [POST]}}]", "from: [{source: {namespaces: [web]}}]",
		"from: [{source: {requestPrincipals: ['login/*']}}]", "when: [{key: 'request.auth.claims[sub]', values: [admin]}]")
	rules, _ := p.Get("spec.rules").([]any)
	p.Map("spec")["rules"] = append(rules, NewObject("AuthorizationPolicy", "p", "", rule)["spec"])
	return g.mesh.With(p)
}

// pickOmissions returns a function that leaves out some objects of m other than its
// AuthorizationPolicies, and some labels that kubectl or istioctl could have set.
func (g *generator) pickOmissions(m Mesh) func(Mesh) Mesh {
	percentOfKind := map[string]int{"AuthorizationPolicy": 0}
	omitted := map[string]bool{}
	labelPrefixes := map[string]string{}
	for _, o := range m {
		if _, ok := percentOfKind[o.Kind()]; !ok {
			percentOfKind[o.Kind()] = []int{0, 0, 50, 100}[g.IntN(4)]
		}
		omitted[o.ID()] = g.chance(percentOfKind[o.Kind()])
		labelPrefixes[o.ID()] = g.maybe(35, "istio.io/use-waypoint", "istio.io/use-waypoint", "istio")
	}
	return func(m Mesh) (input Mesh) {
		for _, o := range m {
			if prefix := labelPrefixes[o.ID()]; prefix != "" {
				o = o.Clone()
				maps.DeleteFunc(o.Map("metadata.labels"), func(name string, _ any) bool { return strings.HasPrefix(name, prefix) })
			}
			if !omitted[o.ID()] {
				input = append(input, o)
			}
		}
		return input
	}
}
