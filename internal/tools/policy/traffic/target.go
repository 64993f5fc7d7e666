package traffic

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// findService returns the Service or ServiceEntry o from the input, or nil if
// it is missing. A workload is treated as a Service that selects it.
func (pg *PolicyGenerator) findService(o istio.Object) *istio.Service {
	if pg.Mesh == nil {
		return nil
	}
	for _, w := range pg.Mesh.Workloads(o.Namespace) {
		if o.Kind == "Workload" && w.Name == o.Name {
			return &istio.Service{Object: o, Selector: pg.Mesh.SelectorFor(w)}
		}
	}
	return pg.Mesh.Service(o)
}

// enforcementPoint decides where a generated policy must allow the logged
// request e to the Service o: at the Service's waypoint or at its pods. It also
// returns the destination port as the enforcing proxy sees it, or 0 if that
// port is unknown.
func (pg *PolicyGenerator) enforcementPoint(e *LogEntry, o istio.Object) (policyTarget, uint16) {
	if o.Kind == "Gateway" {
		return policyTarget{o, false}, e.Port
	}
	svc := pg.findService(o)
	// Sidecars and gateways bypass waypoints.
	to := policyTarget{
		o, e.atDestination || e.loggedByClientProxy ||
			(svc != nil && svc.Waypoint == nil && !svc.WaypointUnknown),
	}
	if svc != nil && len(svc.Selector) == 0 {
		to.usesSelector = false // There are no pods to select.
	}
	switch {
	case !to.usesSelector:
		return to, e.Port
	case e.atDestination && e.dialedPort != 0:
		return to, e.dialedPort
	case svc == nil && e.IsTCPConnection:
		// Assume that the pods listen on the Service's port.
		return to, e.Port
	case svc == nil || e.Port == 0:
		return to, 0
	}
	port := pg.Mesh.PodPort(o, e.Port, &istio.Workload{})
	for i, w := range pg.Mesh.WorkloadsWithLabels(o.Namespace, svc.Selector) {
		named := pg.Mesh.PodPort(o, e.Port, w)
		if i > 0 && named != port {
			return to, 0
		}
		port = named
	}
	return to, port
}

func (pg *PolicyGenerator) usesZtunnel(to policyTarget) bool {
	return to.usesSelector && pg.findService(to.Object) != nil &&
		pg.Mesh.DataplaneMode(to.Namespace) == istio.Ambient
}

// hasSeveralPorts reports whether the destination has more than one port,
// according to its Service definition or the logs. If so, a generated HTTP rule
// must name its port, or it would also allow requests to the other ports.
func (pg *PolicyGenerator) hasSeveralPorts(to policyTarget) bool {
	if svc := pg.findService(to.Object); svc != nil && len(svc.Ports) > 1 {
		return true
	}
	all := map[uint16]bool{}
	for _, ports := range pg.portsByDestination[to] {
		for _, port := range ports {
			all[port] = true
		}
	}
	delete(all, 0)
	return len(all) > 1
}

// formatPorts formats sorted ports for use in a rule. It returns nil if any
// port is unknown.
func formatPorts(ports []uint16) (names []string) {
	if slices.Contains(ports, 0) {
		return nil
	}
	for _, port := range ports {
		names = append(names, strconv.Itoa(int(port)))
	}
	return names
}

// policiesFor generates the AuthorizationPolicies that allow the logged traffic
// to the Service o. There may be one policy for the Service's waypoint and one
// for its pods. all holds the count of each distinct logged request, grouped by
// destination.
func (pg *PolicyGenerator) policiesFor(
	o istio.Object, all map[policyTarget]map[requestKey]int,
) (out []GeneratedPolicy) {
	svc, name := pg.findService(o), o.Name
	if o.Kind != "Service" {
		name += "-" + strings.ToLower(o.Kind) // A Service may have the same name.
	}
	atWaypoint, atPods := policyTarget{o, false}, policyTarget{o, true}
	admitsWaypoint := svc != nil && svc.Waypoint != nil && len(svc.Selector) > 0 && !pg.lacksPodMetrics(o)
	closesPods := admitsWaypoint || all[atPods] != nil
	if all[atWaypoint] != nil {
		p := pg.buildPolicy(atWaypoint, all[atWaypoint])
		p.Name = name + "-as-seen"
		p.GuessedClients = pg.guessed[o]
		p.LeavesPodsUnprotected = !closesPods && pg.leavesPodsOpen(o)
		out = append(out, p)
		name += "-pods"
	}
	if !closesPods {
		return out
	}
	var waypoint string
	if admitsWaypoint {
		waypoint = pg.Mesh.WaypointPrincipal(*svc.Waypoint)
		maps.DeleteFunc(all[atPods], func(k requestKey, _ int) bool { return k.client == waypoint })
	}
	p := pg.buildPolicy(atPods, all[atPods])
	p.Name = name + "-as-seen"
	p.EnforcedByZtunnel = pg.usesZtunnel(atPods)
	p.WaypointIdentity = waypoint
	if svc != nil && o.Kind == "Workload" {
		p.Selector = svc.Selector
	} else if svc != nil {
		p.Selector = pg.Mesh.SelectorForService(svc)
	}
	if ports := pg.scrapePorts[atPods]; ports != nil {
		p.Rules = append(p.Rules, GeneratedRule{Operations: []PolicyRuleOperation{{Ports: formatPorts(ports)}}, Scrape: true})
	}
	if waypoint != "" {
		p.Rules = slices.Insert(p.Rules, 0,
			GeneratedRule{Principals: []string{waypoint}, Operations: []PolicyRuleOperation{}})
	}
	return append(out, p)
}
