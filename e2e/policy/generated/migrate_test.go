package generated

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A migration is the JSON output of "waypoint authz migrate".
type migration struct {
	Differences []struct {
		Target  string
		TCP     bool
		Changes []struct{ Before, After struct{ Verdict string } }
	}
	Limitations []string
	Steps       []struct{ Commands []string }
}

// TestMigrate runs the commands that "waypoint authz migrate" prints, and
// verifies that it has reported every decision that differs after any step.
func TestMigrate(t *testing.T) {
	var changes, plans atomic.Int32
	forEachSeed(t, 12, func(t *testing.T, seed uint64) {
		options := toolOptions(seed)
		options.Sidecars = true
		original := Generate(seed, options)
		requests := Requests(original, seed, 100)
		failIf(t, original, func(before Mesh) string {
			out, code := runAuthz(before.YAML(), "migrate", "-", "-n", "shop", "--trust-domain", "cluster.local",
				"-o", "json", "--output-dir",
				t.TempDir())
			var plan migration
			if err := json.Unmarshal([]byte(out), &plan); err != nil {
				if len(before) == len(original) && !strings.Contains(out, "has no AuthorizationPolicy") {
					t.Errorf("migrate exited with %d: %s", code, out)
				}
				return ""
			}
			plans.Add(1)
			was, after := observe(t, before, requests), before
			for n, step := range plan.Steps {
				for _, command := range step.Commands {
					after = kubectl(t, after, command)
				}
				for i, is := range observe(t, after, requests) {
					from, to, changed := Changed(was[i], is)
					if !changed {
						continue
					}
					changes.Add(1)
					wasPlaintext := slices.ContainsFunc(was[i], func(o Outcome) bool {
						return o.By == "a sidecar that requires TLS" || o.By == "ztunnel"
					})
					r := requests[i]
					if !plan.reports(before, r, from, to, wasPlaintext) && isStable(t, r, before, after) {
						requests = requests[i : i+1]
						return fmt.Sprintf("migrate does not report that %v changes from %v to %v after step %d %q", r,
							was[i], is, n+1, step.Commands)
					}
				}
			}
			return ""
		})
	})
	t.Logf("%d plans, %d changed decisions", plans.Load(), changes.Load())
	if plans.Load() >= 5 && changes.Load() == 0 {
		t.Error("no decision changed, want a generator that exercises the report")
	}
}

// reports reports whether the migration lists a change like that of r, or an
// object that it could not compare. wasPlaintext is true if the pod may have
// rejected r for lack of mutual TLS.
func (m *migration) reports(mesh Mesh, r Request, from, to Decision, wasPlaintext bool) bool {
	is := func(verdict string, d Decision) bool {
		return verdict == "DEPENDS" || (verdict == "DENIED") == (d == Deny)
	}
	for _, d := range m.Differences {
		for _, c := range d.Changes {
			// One entry stands for the calls to all pods that STRICT rejected.
			if d.Target == "Workload/shop/*" && strings.HasPrefix(r.Target, "Deployment/") && wasPlaintext &&
				to == Allow {
				return true
			}
			// HTTP on a TCP port is reported as TCP.
			if d.Target == strings.Replace(r.Target, "Deployment", "Workload", 1) && (d.TCP || !r.TCP) &&
				is(c.Before.Verdict, from) && is(c.After.Verdict, to) {
				return true
			}
		}
	}
	return slices.ContainsFunc(m.Limitations, func(text string) bool {
		if strings.Contains(text, "was not compared: it competes with") {
			return !r.TCP && routesTo(mesh, text, r.Target)
		}
		kind, _, _ := strings.Cut(text, " ")
		return slices.Contains([]string{"TrafficExtension", "Sidecar", "DestinationRule"}, kind)
	})
}

// routesTo reports whether the route at the start of text, such as "HTTPRoute
// shop/a", names target as a parent or host.
func routesTo(m Mesh, text, target string) bool {
	words := strings.Fields(text)
	route, to := m.Find(words[0]+"/"+words[1]), m.Find(target)
	if route == nil || to == nil || to.Kind() == "Deployment" {
		return false
	}
	names := fmt.Sprint(route.Get("spec.parentRefs"), route.Get("spec.hosts"))
	return strings.Contains(names, to.Name()) || strings.Contains(names, "*")
}

// kubectl returns m after a command of a migration.
func kubectl(t *testing.T, m Mesh, command string) Mesh {
	t.Helper()
	args := slices.DeleteFunc(strings.Fields(strings.NewReplacer(" -n shop", "", "'", "").Replace(command)),
		func(arg string) bool { return arg == "--overwrite" })[1:]
	edit := func(id string, f func(Object)) {
		o := m.Find(id).Clone()
		f(o)
		m = m.With(o)
	}
	switch args[0] {
	case "apply":
		for document := range strings.SplitSeq(string(testutil.Must(os.ReadFile(args[2]))), "---\n") {
			var o Object
			testutil.NoError(t, yaml.Unmarshal([]byte(document), &o))
			m = m.With(o)
		}
	case "label":
		prefix := map[string]string{"service": "Service/shop/", "namespace": "Namespace//"}[args[1]]
		labels := slices.IndexFunc(args, func(arg string) bool { return strings.Contains(arg, "=") })
		for _, name := range args[2:labels] {
			edit(prefix+name, func(o Object) {
				for _, label := range args[labels:] {
					if key, value, ok := strings.Cut(label, "="); ok {
						o.Map("metadata.labels")[key] = value
					} else {
						delete(o.Map("metadata.labels"), strings.TrimSuffix(key, "-"))
					}
				}
			})
		}
	case "patch":
		var patch Object
		testutil.NoError(t, json.Unmarshal([]byte(args[4]), &patch))
		edit("Deployment/shop/"+args[2], func(o Object) {
			for key, value := range patch.Map("spec.template.metadata.labels") {
				o.Map("spec.template.metadata.labels")[key] = value
			}
		})
	case "rollout":
		// The step's text asks the user to remove the labels that inject sidecars.
		for _, d := range m.OfKind("Deployment") {
			if args[1] == "restart" && d.Namespace() == "shop" {
				edit(d.ID(), func(o Object) {
					delete(o.Map("spec.template.metadata.labels"), "sidecar.istio.io/inject")
				})
			}
		}
	case "delete":
		for _, resource := range args[1:] {
			m = slices.DeleteFunc(slices.Clone(m), func(o Object) bool {
				return o.Namespace() == "shop" && resource == strings.ToLower(o.Kind())+".security.istio.io/"+o.Name()
			})
		}
	case "wait":
	default:
		t.Fatalf("migrate printed %q, want a command that the test can run", command)
	}
	return m
}
