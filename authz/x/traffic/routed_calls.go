package traffic

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A routedCall is a call from a waypoint's metrics, with the Services that its
// client may have called.
type routedCall struct {
	entry      LogEntry
	candidates []istio.Object
}

type calledKey struct{ client, destination string }

// calledDestination returns the object whose policies the waypoint applied to e,
// which names the destination to. If several Services are possible, it keeps e
// for addRoutedCalls and returns false.
func (s *PolicyGenerator) calledDestination(e *LogEntry, to istio.Object) (istio.Object, bool) {
	if s.routes == nil {
		s.routes = NewAttribution(s.Mesh)
		s.called = map[calledKey]bool{}
		s.guessed = map[istio.Object][]string{}
	}
	if s.routes.IsPodAddress(e) {
		// Only a policy for the whole Gateway applies to such a call.
		namespace, name, _ := strings.Cut(e.waypoint, "/")
		if w := e.Workload(s.Mesh); w != nil && w.Waypoint != nil {
			namespace, name = w.Waypoint.Namespace, w.Waypoint.Name
		}
		return gateway(namespace, name), true
	}
	if !e.mayBeRouted {
		s.called[calledKey{e.ClientIdentity, manifest.ObjectName(to)}] = true
	}
	switch candidates := s.routes.Candidates(e); len(candidates) {
	case 0:
		return to, true
	case 1:
		return candidates[0], true
	default:
		s.routed = append(s.routed, routedCall{*e, candidates})
		return to, false
	}
}

func gateway(namespace, name string) istio.Object {
	return istio.Object{Group: "gateway.networking.k8s.io", Kind: "Gateway", Namespace: namespace, Name: name}
}

// addRoutedCalls admits the client of each routed call to every Service that it
// may have called, unless a dry-run counter has named one of them.
func (s *PolicyGenerator) addRoutedCalls() {
	for i := range s.routed {
		e, candidates := &s.routed[i].entry, s.routed[i].candidates
		if slices.ContainsFunc(candidates, func(o istio.Object) bool {
			return s.called[calledKey{e.ClientIdentity, manifest.ObjectName(o)}]
		}) {
			continue
		}
		for _, to := range candidates {
			s.addTo(e, to)
			if client := e.clientName(); isLiteralPolicyPath(client) && !slices.Contains(s.guessed[to], client) {
				s.guessed[to] = append(s.guessed[to], client)
			}
		}
	}
	s.routed = nil
}

func (s *PolicyGenerator) addScrape(to policyTarget, port uint16) {
	if s.scrapePorts == nil {
		s.scrapePorts = map[policyTarget][]uint16{}
	}
	if i, found := slices.BinarySearchFunc(s.scrapePorts[to], port, cmp.Compare); !found {
		s.scrapePorts[to] = slices.Insert(s.scrapePorts[to], i, port)
	}
}

// addWorkloadWaypoints adds an entry to all for each waypoint through which the
// pods of its destinations can be called by address. The pods admit the waypoint,
// so without a policy there, any client could reach them.
func (s *PolicyGenerator) addWorkloadWaypoints(all map[policyTarget]map[requestKey]int) {
	var waypoints []policyTarget
	for to := range all {
		svc := s.findService(to.Object)
		if svc == nil || len(svc.Selector) == 0 {
			continue
		}
		for _, w := range s.Mesh.WorkloadsWithLabels(to.Namespace, svc.Selector) {
			if w.Waypoint == nil {
				continue
			}
			if g := s.Mesh.GatewayByName(w.Waypoint.Namespace, w.Waypoint.Name); g != nil && g.Takes("workload") {
				waypoints = append(waypoints, policyTarget{gateway(g.Namespace, g.Name), false})
			}
		}
	}
	for _, to := range waypoints {
		if all[to] == nil {
			all[to] = map[requestKey]int{}
		}
	}
}
