package proxypath

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A Hop is a connection from a waypoint to one port of the pods behind it.
type Hop struct {
	Waypoint *Proxy
	// Pods is nil if the destination has no pods, or if they enforce no policy.
	Pods *Proxy
}

// FindHops returns the hops of each Service, ServiceEntry and workload that has any. It
// assumes that a waypoint exists if the label of a Service names it, and that pods of an
// unknown mode are in ambient mode.
func FindHops(set *manifest.Set) (all [][]Hop) {
	unusedWaypoints := map[string][]istio.Object{} // by namespace
	for _, s := range set.Mesh.Services {
		if s.WaypointUnknown || (s.Waypoint == nil && mayLackLabel(set, s.Object)) {
			if _, ok := unusedWaypoints[s.Namespace]; !ok {
				unusedWaypoints[s.Namespace] = findUnusedWaypoints(set, s.Namespace)
			}
			// The missing Namespace, or a command, probably names the waypoint that no other label explains.
			candidates := unusedWaypoints[s.Namespace]
			if len(candidates) == 0 && set.IsTargeted(s.Object) && s.WaypointUnknown {
				candidates = set.WaypointsFor(s.Namespace, "service")
			}
			// Without a policy for it, a waypoint may be unused, or meant for other traffic.
			isTargeted := func(w istio.Object) bool {
				return set.IsTargeted(manifest.GatewayObject(w.Namespace, w.Name))
			}
			needsWaypoint := set.IsTargeted(s.Object) || slices.ContainsFunc(candidates, isTargeted)
			if len(candidates) == 1 && (needsWaypoint || isEnrolledByScript(set, s.Object)) {
				s.Waypoint = &candidates[0]
				s.WaypointUnknown = true
			}
		}
		if s.Waypoint != nil {
			all = append(all, serviceHops(set, &s))
		}
	}
	for _, w := range set.Mesh.Workloads {
		if w.Waypoint == nil {
			continue
		}
		if g := set.GatewayByName(w.Waypoint.Namespace, w.Waypoint.Name); g != nil && g.Takes("workload") {
			workload := istio.Object{Kind: manifest.KindWorkload, Namespace: w.Namespace, Name: w.Name}
			all = append(all, hopsTo(set, workload, Options{workloadLabels: w.Labels}))
		}
	}
	return slices.DeleteFunc(all, func(hops []Hop) bool { return len(hops) == 0 })
}

// findUnusedWaypoints returns the waypoints that no label names, and that can only be
// meant for namespace.
func findUnusedWaypoints(set *manifest.Set, namespace string) []istio.Object {
	_, all := FindEnrollmentHint(set, istio.Object{Namespace: namespace})
	isElsewhere := func(s istio.Service) bool { return s.Namespace != namespace }
	hasOtherUsers := slices.ContainsFunc(set.Mesh.Services, isElsewhere)
	return slices.DeleteFunc(all, func(w istio.Object) bool { return hasOtherUsers && w.Namespace != namespace })
}

// serviceHops returns the hops to all ports of s, whose waypoint is set.
func serviceHops(set *manifest.Set, s *istio.Service) (all []Hop) {
	var o Options
	mayBeUnlisted := set.GatewayByName(s.Waypoint.Namespace, s.Waypoint.Name) == nil && !set.LacksGateway(*s.Waypoint)
	if (mayBeUnlisted || s.WaypointUnknown) && !s.Headless {
		o.Waypoint = s.Waypoint.Namespace + "/" + s.Waypoint.Name
	}
	if len(s.Ports) == 0 {
		return hopsTo(set, s.Object, o)
	}
	for _, port := range s.Ports {
		o.Port = port.Number
		all = append(all, hopsTo(set, s.Object, o)...)
	}
	return all
}

// hopsTo returns the hops of the requests to destination, or nil unless all of them pass a
// waypoint. It completes o with the assumptions of [FindHops].
func hopsTo(set *manifest.Set, destination istio.Object, o Options) (all []Hop) {
	o.TargetName = manifest.ObjectName(destination)
	o.SkipNameCheck = true
	o.DefaultPodMode = istio.Ambient
	o.AssumeEnforced = true
	o.skipsLabelGuesses = true
	plan, err := FindPossiblePaths(set, o)
	if err != nil {
		return nil
	}
	toOtherPods := slices.DeleteFunc(slices.Clone(plan.For(nil).Paths), func(path ProxySequence) bool {
		return path.Routing == "" || len(path.Proxies) < 2
	})
	toOwnPods := plan.Paths
	if !slices.ContainsFunc(plan.For(nil).Paths, func(path ProxySequence) bool { return path.Routing == "" }) {
		toOwnPods = nil // routes send every request elsewhere
	}
	for _, path := range slices.Concat(toOwnPods, toOtherPods) {
		if len(path.Proxies) == 0 || path.Proxies[0].Enforcer != istio.ByWaypoint {
			return nil
		}
		hop := Hop{Waypoint: &path.Proxies[0]}
		if len(path.Proxies) > 1 {
			hop.Pods = &path.Proxies[1]
		}
		all = append(all, hop)
	}
	return all
}
