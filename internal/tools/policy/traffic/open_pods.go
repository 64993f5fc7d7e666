package traffic

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// Gateways, sidecars and Prometheus connect to pods directly, so a waypoint's log does
// not show them. Nor does ztunnel's, which has a line for a connection only after it
// closes. A policy for the pods behind a waypoint is therefore written only from metrics.

// A reporterSet says which proxies have reported requests to a destination.
type reporterSet struct {
	waypoint   bool
	pods       bool // the sidecars or ztunnels of its pods
	podMetrics bool // the same proxies, in metrics instead of a log
	client     bool // a gateway, or a client's sidecar
}

// recordReporter records which kind of proxy reported e, a request to service.
func (pg *PolicyGenerator) recordReporter(e *LogEntry, service istio.Object) {
	if pg.reporters == nil {
		pg.reporters = map[istio.Object]reporterSet{}
	}
	seen := pg.reporters[service]
	seen.waypoint = seen.waypoint || e.atWaypoint
	seen.pods = seen.pods || e.atDestination
	seen.podMetrics = seen.podMetrics || (e.atDestination && e.RequestCount > 0)
	seen.client = seen.client || e.loggedByClientProxy
	pg.reporters[service] = seen
}

// lacksPodMetrics reports whether the pods of service are behind a waypoint, and no
// metrics show who else calls them.
func (pg *PolicyGenerator) lacksPodMetrics(service istio.Object) bool {
	// The pods' entries count for only one of their Services, and a policy for the pods
	// affects all of them.
	all := pg.servicesOfSamePods(service)
	hasMetrics := func(o istio.Object) bool { return pg.reporters[o].podMetrics }
	return slices.ContainsFunc(all, pg.hasWaypoint) && !slices.ContainsFunc(all, hasMetrics)
}

// hasWaypoint reports whether service uses a waypoint according to the input or, if that
// does not say, according to the traffic.
func (pg *PolicyGenerator) hasWaypoint(service istio.Object) bool {
	s := pg.findService(service)
	if s == nil || s.WaypointUnknown {
		return pg.reporters[service].waypoint
	}
	return s.Waypoint != nil
}

// servicesOfSamePods returns service, and the Services that select one of its pods.
func (pg *PolicyGenerator) servicesOfSamePods(service istio.Object) []istio.Object {
	all := []istio.Object{service}
	own := pg.findService(service)
	if own == nil || len(own.Selector) == 0 {
		return all
	}
	// The input may lack the workloads, so one more pod has only the selector's labels.
	pods := slices.Concat(pg.Mesh.WorkloadsWithLabels(own.Namespace, own.Selector),
		[]*istio.Workload{{Namespace: own.Namespace, Labels: own.Selector}})
	for _, pod := range pods {
		for _, s := range pg.Mesh.ServicesOf(pod) {
			if len(s.Selector) > 0 {
				all = appendOnce(all, s.Object)
			}
		}
	}
	return all
}

// skipPodsWithoutMetrics removes from all the pods for which lacksPodMetrics is true,
// and counts their requests as skipped.
func (pg *PolicyGenerator) skipPodsWithoutMetrics(all map[policyTarget]map[requestKey]int) {
	delete(pg.SkippedByReason, skipReasonNoPodMetrics) // the result of an earlier call
	for to, counts := range all {
		if !to.usesSelector || !pg.lacksPodMetrics(to.Object) {
			continue
		}
		for _, n := range counts {
			pg.recordSkipped(skipReasonNoPodMetrics, n)
		}
		delete(all, to)
	}
}

// leavesPodsOpen reports whether any client can call the pods of service if they get no
// generated policy.
func (pg *PolicyGenerator) leavesPodsOpen(service istio.Object) bool {
	s := pg.findService(service)
	if service.Kind == "Gateway" || (s != nil && len(s.Selector) == 0) {
		return false // there are no pods to select
	}
	return s == nil || len(pg.existingAllows(newGeneratedPolicy(policyTarget{service, true}))) == 0
}

// HowToClosePods tells the user what to do about [GeneratedPolicy.LeavesPodsUnprotected].
const HowToClosePods = `To close them, pass ztunnel's metrics from "waypoint authz observe". The input must have the Service too.`
