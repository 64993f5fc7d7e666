//go:build prometheus

package generated

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/prometheus/common/model"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const dryRun = "istio.io/dry-run"

// A trial holds the output of "waypoint authz ready" for a mesh with dry-run
// policies, and what happened when they were enforced.
type trial struct {
	ready  bool
	output string
	change string // describes a request whose decision changed
}

// tryEnforcing measures requests in m, runs "ready", and enforces the policies.
func tryEnforcing(t *testing.T, prometheus string, m Mesh, requests []Request) trial {
	t.Helper()
	before, metrics := measure(t, m, requests)
	args := append([]string{"ready", "-f", "-", "--stable-for", "10m", linkedRelease()}, metrics.store(t, prometheus)...)
	out, code := runAuthz(m.YAML(), args...)
	result := trial{ready: code == 0, output: out}
	enforced := enforce(m)
	for i, after := range observe(t, enforced, requests) {
		if _, _, changed := Changed(before[i], after); changed && isStable(t, requests[i], m, enforced) {
			result.change = fmt.Sprintf("%s to %s:%d changes from %v to %v: %v", requests[i].Client, requests[i].Target,
				requests[i].Port, before[i][0], after, requests[i])
			break
		}
	}
	return result
}

// enforce follows the last step of the least-privilege guide.
func enforce(m Mesh) Mesh {
	for _, o := range m.OfKind("AuthorizationPolicy") {
		if m.Find(o.ID()) == nil {
			continue
		}
		o = o.Clone()
		annotations := o.Map("metadata.annotations")
		delete(annotations, dryRun)
		m = m.With(o)
		replaced, _ := annotations["gowaypoint.io/replaces"].(string)
		for name := range strings.SplitSeq(replaced, ",") {
			m = m.Without("AuthorizationPolicy/" + name)
		}
	}
	return m
}

// withDryRun returns m with the policies for which f is true as its only dry-run
// policies.
func withDryRun(m Mesh, f func(i int) bool) Mesh {
	m = enforce(m)
	for i, o := range m.OfKind("AuthorizationPolicy") {
		if action := o.Text("spec.action"); f(i) && (action == "ALLOW" || action == "DENY") {
			o = o.Clone()
			o.Map("metadata.annotations")[dryRun] = "true"
			m = m.With(o)
		}
	}
	return m
}

// TestReady verifies that enforcing random dry-run policies after READY changes
// the decision for no request that was sent.
func TestReady(t *testing.T) {
	prometheus := startPrometheus(t)
	var counts tally
	forEachSeed(t, 12, func(t *testing.T, seed uint64) {
		m := withDryRun(Generate(seed, Options{}), func(i int) bool { return i == 0 || (seed>>i)%2 == 0 })
		// With few requests, a random policy is often safe.
		requests := Requests(m, seed, 4+int(seed%3)*15)
		counts.add(t, m, tryEnforcing(t, prometheus, m, requests))
	})
	t.Log(counts.String())
}

// TestSuggest follows the least-privilege guide. It verifies that READY is right,
// and that it is the usual result. If a label names a waypoint that is neither in
// the files nor in the metrics, the right result is CANNOT TELL. If the mesh's own
// policies already make its pods deny their waypoint, it is NOT YET. Those meshes
// are counted separately.
func TestSuggest(t *testing.T) {
	prometheus := startPrometheus(t)
	var counts, incomplete, broken tally
	var declined atomic.Int64
	forEachSeed(t, 12, func(t *testing.T, seed uint64) {
		m := withDryRun(Generate(seed, Options{}), func(int) bool { return false })
		// Most users who follow the guide have few policies yet. If the target of one
		// is missing, "suggest" asks for its manifest.
		for i, o := range m.OfKind("AuthorizationPolicy") {
			missing := m.Find("ServiceEntry/shop/legacy") == nil && strings.Contains(Mesh{o}.YAML(), "legacy")
			if i >= int(seed%3) || missing {
				m = m.Without(o.ID())
			}
		}
		requests, plaintextRoutes := identified(t, m, Requests(m, seed, 60))
		if len(requests) == 0 {
			return
		}
		isBroken := podsDenyWaypoint(t, m, requests)
		_, metrics := measure(t, m, requests)
		calls, code := runAuthz("", append([]string{"observe", "-n", "shop"}, metrics.store(t, prometheus)...)...)
		if code != 0 {
			t.Fatalf("observe exited with %d, want 0: %s", code, calls)
		}
		out, code := runAuthz(calls, "suggest", "-", "-f", writeMesh(t, m), "--dry-run")
		isNamed := func(r plaintextRoute) bool { return r.isNamedIn(out, m) }
		if code == 2 && slices.ContainsFunc(plaintextRoutes, isNamed) {
			t.Logf("any policy for the pods would cut a waypoint's route, and suggest declined: %s", out)
			declined.Add(1)
			return
		}
		if code > 1 {
			t.Fatalf("suggest exited with %d, want policies: %s", code, out)
		}
		for document := range strings.SplitSeq(out, "---\n") {
			var o Object
			testutil.NoError(t, yaml.Unmarshal([]byte(document), &o))
			if o != nil {
				m = m.With(o)
			}
		}
		result := tryEnforcing(t, prometheus, m, requests)
		switch {
		case !definesWaypoints(m):
			incomplete.add(t, m, result)
		case isBroken:
			broken.add(t, m, result)
		default:
			counts.add(t, m, result)
		}
	})
	t.Log(counts.String())
	t.Log("with a missing waypoint:", incomplete.String())
	t.Log("with pods that deny their waypoint:", broken.String())
	t.Log("declined for a plaintext route:", declined.Load())
	if counts.all < 50 {
		return
	}
	if counts.ready*10 < counts.all*9 {
		t.Errorf("%d of %d meshes are READY, want at least 90%%", counts.ready, counts.all)
	}
	if n := int(declined.Load()); n*20 > counts.all {
		t.Errorf("suggest declined %d meshes beside %d others, want at most 5%%", n, counts.all)
	}
}

// TestReadyNeedsEvidence damages the metrics or the input of a mesh that is READY.
func TestReadyNeedsEvidence(t *testing.T) {
	prometheus := startPrometheus(t)
	const front = "from: [{source: {principals: [cluster.local/ns/web/sa/front]}}]"
	policy := func(name, rule, annotation, value string) Object {
		o := NewObject("AuthorizationPolicy", name, "", "targetRefs: [{kind: Service, name: cart}], rules: [{"+rule+"}]")
		o.Map("metadata.annotations")[annotation] = value
		return o
	}
	all := Generate(1, Options{})
	base := append(all.OfKind("ConfigMap", "Deployment"),
		NewObject("Namespace", "shop", join(ambient, useWaypoint), ""),
		NewObject("Namespace", "web", ambient, ""),
		NewObject("Gateway", "shop/waypoint", "",
			"gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]"),
		NewObject("Service", "shop/cart", "", "selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]"),
		policy("shop/new", front+", to: [{operation: {paths: [/a]}}]", dryRun, "true"))
	replacing := policy("shop/new", front+", to: [{operation: {paths: [/b]}}]", dryRun, "true")
	replacing.Map("metadata.annotations")["gowaypoint.io/replaces"] = "shop/old"
	unused := NewObject("AuthorizationPolicy", "shop/typo", "", "selector: {matchLabels: {app: crat}}")
	unused.Map("metadata.annotations")[dryRun] = "true"
	old := func(rule string) Object { return policy("shop/old", rule, dryRun, "false") }
	requests := []Request{{
		Client: "Deployment/web/front",
		Target: "Service/shop/cart",
		Port:   80,
		Method: "GET",
		Host:   "cart",
		Path:   "/a",
	}}
	for _, c := range []struct {
		name   string
		m      Mesh
		damage func(scrape)
		want   string
	}{
		{"complete", base, nil, `"status": "READY"`},
		{"complete", base.With(unused), nil, "shop/typo selects no workload"},
		{"widening", base.With(old(front + ", to: [{operation: {methods: [POST]}}]")), nil, `"kind": "opens"`},
		{"breaking", base.With(replacing), nil, `"kind": "denied"`},
		{
			"replacement without the old rule",
			base.With(replacing).With(old(front + ", to: [{operation: {paths: [/a, /b]}}]")), nil, "its replacement lacks",
		},
		{"no identities", base, func(s scrape) {
			for _, sample := range s {
				delete(sample.Metric, "source_principal")
			}
		}, `"kind": "labels"`},
		{"failed scrapes", base, func(s scrape) {
			s.add("shop", "waypoint", model.Metric{"__name__": "up"}, 0)
		}, "failed to scrape"},
		{"two clusters", base, func(s scrape) {
			for _, name := range []model.LabelValue{"east", "west"} {
				s.add("shop", "waypoint", model.Metric{"__name__": "istio_build", "component": "proxy", "cluster": name}, 1)
			}
		}, "2 clusters"},
		{"no measurement", base, func(s scrape) {
			maps.DeleteFunc(s, func(series string, _ *model.Sample) bool { return strings.Contains(series, "dry_run") })
		}, `"kind": "undecided"`},
	} {
		_, metrics := measure(t, c.m, requests)
		if c.damage != nil {
			c.damage(metrics)
		}
		args := append([]string{"ready", "-f", "-", "--stable-for", "10m", "-o", "json", linkedRelease()}, metrics.store(t, prometheus)...)
		out, code := runAuthz(c.m.YAML(), args...)
		if !strings.Contains(out, c.want) || (code == 0) != (c.name == "complete") {
			t.Errorf("%s: ready exited with %d, want the text %s in:\n%s", c.name, code, c.want, out)
		}
	}
}

// A plaintextRoute leads from a waypoint to a pod without mutual TLS.
type plaintextRoute struct{ waypoint, to *pod }

// isNamedIn reports whether out is the error with which "suggest" declines to cut r.
func (r plaintextRoute) isNamedIn(out string, m Mesh) bool {
	return slices.ContainsFunc(m.OfKind("Service"), func(s Object) bool {
		selectsPod := s.Namespace() == r.to.namespace && s.Text("spec.selector.app") == r.to.labels["app"]
		want := fmt.Sprintf(`would deny the waypoint "%s/%s", which sends requests to the pods of %s;`,
			r.waypoint.namespace, r.waypoint.name, s.ID())
		return selectsPod && strings.Contains(out, want) && strings.Contains(out, "mutual TLS")
	})
}

// identified returns the requests except for those that reach a pod in plaintext.
// No rule on identities can admit these, so "suggest" leaves them out. The result
// is empty if no request succeeds. It also returns the routes on which a waypoint
// has forwarded such a request.
func identified(t *testing.T, m Mesh, requests []Request) (out []Request, routes []plaintextRoute) {
	t.Helper()
	succeeded := false
	Run(t, m, func(c *Cluster) {
		for _, r := range requests {
			keep, protected := true, false
			c.onDeliver = func(to *pod, f flow, o Outcome) {
				keep = keep && f.identity != ""
				protected = protected || o.Decision == Allow
				if f.waypoint != nil && f.identity == "" {
					routes = append(routes, plaintextRoute{f.waypoint, to})
				}
			}
			for range 8 {
				c.Send(r)
			}
			if keep {
				out = append(out, r)
				succeeded = succeeded || protected
			}
		}
	})
	if !succeeded {
		return nil, routes
	}
	return out, routes
}

// podsDenyWaypoint reports whether a pod's ztunnel denies one of the requests after a
// waypoint has forwarded it.
func podsDenyWaypoint(t *testing.T, m Mesh, requests []Request) (isDenied bool) {
	t.Helper()
	Run(t, m, func(c *Cluster) {
		c.onDeliver = func(_ *pod, f flow, o Outcome) {
			if f.waypoint != nil && o.Decision == Deny && o.By == "ztunnel" {
				isDenied = true
			}
		}
		for _, r := range requests {
			c.Send(r)
		}
	})
	return isDenied
}

// A tally counts trials. It is safe for concurrent use.
type tally struct {
	sync.Mutex
	all, safe, ready int
}

// add counts r, and fails the test if READY was wrong for m.
func (ta *tally) add(t *testing.T, m Mesh, r trial) {
	t.Helper()
	ta.Lock()
	defer ta.Unlock()
	ta.all++
	switch {
	case r.ready && r.change != "":
		t.Errorf("ready exited with 0, but %s\n%s\n%s", r.change, r.output, m.YAML())
	case r.ready:
		ta.safe++
		ta.ready++
	case r.change == "":
		ta.safe++
		t.Logf("enforcing changed nothing, but ready printed:\n%s", r.output)
	default:
		t.Logf("not ready, and %s", r.change)
	}
}

func (ta *tally) String() string {
	return fmt.Sprintf("%d meshes, %d safe to enforce, %d READY", ta.all, ta.safe, ta.ready)
}
