package traffic

import (
	"cmp"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A routedCall is a call from a waypoint's metrics, with the Services that its
// client may have called.
type routedCall struct {
	entry      LogEntry
	candidates []istio.Object
}

type calledKey struct{ client, destination string }

func (pg *PolicyGenerator) initRoutes() {
	if pg.routes == nil {
		pg.routes = NewAttribution(pg.Mesh)
		pg.called = map[calledKey]bool{}
		pg.guessed = map[istio.Object][]string{}
	}
}

// calledDestination returns the object whose policies the waypoint applied to e,
// which names the destination to. If several Services are possible, it keeps e
// for addRoutedCalls and returns false.
func (pg *PolicyGenerator) calledDestination(e *LogEntry, to istio.Object) (istio.Object, bool) {
	pg.initRoutes()
	if pg.routes.IsPodAddress(e) {
		// Only a policy for the whole Gateway applies to such a call.
		namespace, name, _ := strings.Cut(e.waypoint, "/")
		if w := e.Workload(pg.Mesh); w != nil && w.Waypoint != nil {
			namespace = w.Waypoint.Namespace
			name = w.Waypoint.Name
		}
		return gateway(namespace, name), true
	}
	if !e.mayBeRouted {
		pg.called[calledKey{e.ClientIdentity, manifest.ObjectName(to)}] = true
	}
	switch candidates := pg.routes.Candidates(e); len(candidates) {
	case 0:
		return to, true
	case 1:
		return candidates[0], true
	default:
		pg.routed = append(pg.routed, routedCall{*e, candidates})
		return to, false
	}
}

func gateway(namespace, name string) istio.Object {
	return istio.Object{Group: "gateway.networking.k8s.io", Kind: "Gateway", Namespace: namespace, Name: name}
}

// addRoutedCalls admits the client of each routed call to every Service that it
// may have called, unless a dry-run counter has named one of them.
func (pg *PolicyGenerator) addRoutedCalls() {
	for i := range pg.routed {
		e, candidates := &pg.routed[i].entry, pg.routed[i].candidates
		if slices.ContainsFunc(candidates, func(o istio.Object) bool {
			return pg.called[calledKey{e.ClientIdentity, manifest.ObjectName(o)}]
		}) {
			continue
		}
		for _, to := range candidates {
			pg.addTo(e, to)
			if client := e.clientName(); isLiteralPolicyPath(client) && !slices.Contains(pg.guessed[to], client) {
				pg.guessed[to] = append(pg.guessed[to], client)
			}
		}
	}
	pg.routed = nil
}

func (pg *PolicyGenerator) addScrape(to policyTarget, port uint16) {
	if pg.scrapePorts == nil {
		pg.scrapePorts = map[policyTarget][]uint16{}
	}
	if i, found := slices.BinarySearchFunc(pg.scrapePorts[to], port, cmp.Compare); !found {
		pg.scrapePorts[to] = slices.Insert(pg.scrapePorts[to], i, port)
	}
}

// addWorkloadWaypoints adds an entry to all for each waypoint through which the
// pods of its destinations can be called by address. The pods admit the waypoint,
// so without a policy there, any client could reach them.
func (pg *PolicyGenerator) addWorkloadWaypoints(all map[policyTarget]map[requestKey]int) {
	var waypoints []policyTarget
	for to := range all {
		svc := pg.findService(to.Object)
		if svc == nil || len(svc.Selector) == 0 || pg.lacksPodMetrics(to.Object) {
			continue
		}
		for _, w := range pg.Mesh.WorkloadsWithLabels(to.Namespace, svc.Selector) {
			if w.Waypoint == nil {
				continue
			}
			if g := pg.Mesh.GatewayByName(w.Waypoint.Namespace, w.Waypoint.Name); g != nil && g.Takes("workload") {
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
