package proxypath

import (
	"slices"
	"strconv"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/meshgen"
)

// TestProxiesOnPathAgreeWithPolicyEnforcementAnalysis cross-checks this
// package, which finds the proxies on a request's path, against package istio,
// which finds the enforcers of a policy. For random meshes, a proxy on the path
// to a workload or Service must evaluate a policy if and only if package istio
// lists it as an enforcer of that policy.
func TestProxiesOnPathAgreeWithPolicyEnforcementAnalysis(t *testing.T) {
	counts := map[istio.Enforcer]int{}
	for seed := range uint64(1200) {
		text, _ := meshgen.RandomMesh(seed)
		set, err := manifest.Read([]manifest.SourceFile{{Name: "mesh.yaml", Data: []byte(text)}}, manifest.Options{})
		testutil.NoError(t, err)
		mesh := set.Mesh
		mesh.Policies = set.IstioPolicies()
		enforcementOf := mesh.Enforcements()
		for i := range set.Policies {
			p := &set.Policies[i].Policy
			if dry, _ := strconv.ParseBool(p.Annotations[istio.DryRun]); dry || p.Spec.GetAction().String() == "AUDIT" {
				continue // ztunnel does not receive these
			}
			by := enforcementOf(p).By
			for k := range set.Mesh.Workloads {
				w := &set.Mesh.Workloads[k]
				if w.Mode == istio.ModeUnknown || w.Gateway || set.MayBeLabeled(w.Namespace) {
					continue
				}
				plan, err := FindPossiblePaths(set, Options{
					TargetOptions: manifest.TargetOptions{TargetName: "Workload/" + w.Namespace + "/" + w.Name},
					SkipNameCheck: true,
				})
				testutil.NoError(t, err)
				own := istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}
				decides := slices.ContainsFunc(plan.Paths, func(path ProxySequence) bool {
					return slices.ContainsFunc(path.Proxies, func(x Proxy) bool {
						return x.GatewayOrWorkload == own && x.Target.IsSelectedBy(p.Namespace, p.Spec)
					})
				})
				enforces := slices.ContainsFunc(by, func(e istio.EnforcedBy) bool { return e.Name == own })
				if decides != enforces {
					t.Fatalf("seed %d: policy %s/%s at %v: on the path = %v, but enforced = %v\n%s",
						seed, p.Namespace, p.Name, own, decides, enforces, text)
				}
				if decides {
					counts[istio.ByZtunnel]++
				}
			}
			for k := range set.Mesh.Services {
				s := &set.Mesh.Services[k]
				hint, _ := FindEnrollmentHint(set, s.Object)
				if s.WaypointUnknown || set.MayBeLabeled(s.Namespace) || (s.Waypoint == nil && hint != NoHint) {
					continue
				}
				plan, err := FindPossiblePaths(set, Options{
					TargetOptions: manifest.TargetOptions{TargetName: manifest.ObjectName(s.Object)},
					SkipNameCheck: true,
				})
				testutil.NoError(t, err)
				decides := slices.ContainsFunc(plan.Paths, func(path ProxySequence) bool {
					return slices.ContainsFunc(path.Proxies, func(x Proxy) bool {
						return x.Enforcer == istio.ByWaypoint && x.Target.IsSelectedBy(p.Namespace, p.Spec)
					})
				})
				led := false // subject to policies for the whole waypoint
				if s.Waypoint != nil {
					g := set.GatewayByName(s.Waypoint.Namespace, s.Waypoint.Name)
					if g == nil {
						continue // the Gateway is assumed to exist
					}
					led = g.For != "workload"
				}
				enforces := slices.ContainsFunc(by, func(e istio.EnforcedBy) bool {
					return e.Enforcer == istio.ByWaypoint && (e.Guards == s.Object || (led && e.Guards == *s.Waypoint))
				})
				if decides != enforces {
					t.Fatalf("seed %d: policy %s/%s for %v: on the path = %v, but enforced = %v: %v\n%s",
						seed, p.Namespace, p.Name, s.Object, decides, enforces, by, text)
				}
				if decides {
					counts[istio.ByWaypoint]++
				}
			}
		}
	}
	if counts[istio.ByZtunnel] < 50 || counts[istio.ByWaypoint] < 50 {
		t.Errorf("cases by enforcer = %v, want at least 50 each for ztunnel and waypoint", counts)
	}
}
