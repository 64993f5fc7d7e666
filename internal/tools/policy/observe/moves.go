package observe

import (
	"cmp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/internal/tools/policy/traffic"
)

// A Service that has just moved to another waypoint has no metrics from it. The pods will
// see that waypoint as a client all the same, so this file judges its future connections.

// A podClient is a client that has connected to the pods of a workload.
type podClient struct{ namespace, workload, identity string }

// checkMoves adds a reason to each called Service whose pods would deny a waypoint that
// has not connected to them yet.
func (c *checker) checkMoves() {
	set := c.Manifests
	called := map[string]bool{}
	connected := map[podClient]bool{}
	for key, call := range c.history.calls {
		if !call.succeeded() {
			continue
		}
		e := entryFor(key)
		to, ok := e.Destination(set)
		if ok && key.Service != "" && !called[manifest.ObjectName(to)] && c.usesWaypoint(key, to) {
			called[manifest.ObjectName(to)] = true
		}
		if w := e.Workload(set); w != nil && key.MetricReporter == traffic.ReporterDestination {
			connected[podClient{w.Namespace, w.Name, key.ClientIdentity}] = true
		}
	}
	isCalled := func(o istio.Object) bool { return called[manifest.ObjectName(o)] }
	for i := range set.Mesh.Services {
		service := &set.Mesh.Services[i]
		// Metrics name only the backend of a route.
		destinations := append([]istio.Object{service.Object}, c.routes.Backends(service.Object)...)
		if service.Waypoint == nil || !c.covers(service.Namespace) || !slices.ContainsFunc(destinations, isCalled) {
			continue
		}
		var pods []*proxypath.Proxy
		for _, to := range destinations {
			pods = append(pods, c.podProxiesOf(to)...)
		}
		for _, waypoint := range []*istio.Object{service.Waypoint, set.CanaryWaypoint(service.Object)} {
			if waypoint == nil {
				continue
			}
			identity := set.WaypointPrincipal(*waypoint)
			hasConnected := slices.ContainsFunc(pods, func(p *proxypath.Proxy) bool {
				return connected[podClient{p.GatewayOrWorkload.Namespace, p.GatewayOrWorkload.Name, identity}]
			})
			if !hasConnected && c.anyDenies(pods, identity) {
				c.subject(service.Object).add(kindDenied,
					"the pods would deny the waypoint %s/%s, which has not connected to them yet; admit %s in their policy",
					waypoint.Namespace, waypoint.Name, identity)
			}
		}
	}
}

// usesWaypoint reports whether a call to service has passed a waypoint, or would pass one
// today. The calls of gateways and sidecars do not, nor do those to a headless Service.
func (c *checker) usesWaypoint(call traffic.ClientDestinationPair, service istio.Object) bool {
	if call.MetricReporter == traffic.ReporterWaypoint || c.isWaypoint(entryFor(call)) {
		return true
	}
	plan, err := proxypath.FindPossiblePaths(c.Manifests, proxypath.Options{
		TargetOptions:  manifest.TargetOptions{TargetName: manifest.ObjectName(service)},
		ClientIdentity: call.ClientIdentity,
		AssumeEnforced: true,
		SkipNameCheck:  true,
	})
	return err == nil && call.ClientIdentity != "" && !slices.ContainsFunc(plan.Paths, traffic.SkipsWaypoint)
}

// podProxiesOf returns the proxies of the pods of a Service, once for each target port.
func (c *checker) podProxiesOf(service istio.Object) (all []*proxypath.Proxy) {
	for _, p := range c.proxiesTo(service, "", false) {
		if p == nil || p.Enforcer == istio.ByWaypoint {
			continue
		}
		workload := cmp.Or(p.Target.Workload, &istio.Workload{}) // a Gateway has none
		var ports []uint16
		for _, port := range c.Manifests.Ports(service) {
			ports = append(ports, c.Manifests.PodPort(service, port.Number, workload))
		}
		all = append(all, c.atPorts(withoutPrecedingProxies(p), ports)...)
	}
	return all
}

// anyDenies reports whether one of proxies would deny identity at the end of the rollout.
func (c *checker) anyDenies(proxies []*proxypath.Proxy, identity string) bool {
	e := entryFor(traffic.ClientDestinationPair{ClientIdentity: identity, Protocol: "http"})
	return slices.ContainsFunc(proxies, func(p *proxypath.Proxy) bool {
		return decide(c.last(), []*proxypath.Proxy{p}, e).Decision == traffic.Denied
	})
}
