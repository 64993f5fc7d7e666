package traffic

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A generated policy denies whatever it does not allow. This file finds the working
// traffic that it would deny: requests that no rule can express, and callers that
// connect to the pods directly, which a waypoint's log cannot show.

// A reporterSet says which proxies other than a waypoint have logged requests to a destination.
type reporterSet struct {
	pods   bool // the sidecars or ztunnels of its pods
	client bool // a gateway, or a client's sidecar
	// unidentifiedClient is true if a client's proxy did not log its own identity.
	unidentifiedClient bool
}

// recordReporter records which kind of proxy logged e, a request to service.
func (pg *PolicyGenerator) recordReporter(e *LogEntry, service istio.Object) {
	if pg.reporters == nil {
		pg.reporters = map[istio.Object]reporterSet{}
	}
	seen := pg.reporters[service]
	seen.pods = seen.pods || e.atDestination
	seen.client = seen.client || e.loggedByClientProxy
	seen.unidentifiedClient = seen.unidentifiedClient || e.hidesClient()
	pg.reporters[service] = seen
}

// hidesClient reports whether e is from a client's proxy, and lacks that client's identity.
func (e *LogEntry) hidesClient() bool { return e.loggedByClientProxy && e.Logged&Identity == 0 }

// recordLeftOut records that no rule allows e, a request to the given target that was served.
func (pg *PolicyGenerator) recordLeftOut(to policyTarget, reason string, e *LogEntry) {
	pg.recordSkipped(reason, e)
	if pg.leftOut == nil {
		pg.leftOut = map[policyTarget]error{}
	}
	// The pods' own entries name a client whose proxy does not.
	if pg.leftOut[to] != nil || (reason == skipNoZtunnelIdentity && e.hidesClient()) {
		return
	}
	request := ObservedRequest{Client: e.clientName(), Method: e.Method, Path: e.Path}
	pg.leftOut[to] = fmt.Errorf("the policy for %s would deny a request that was served (%s), because %s; "+
		"to omit such requests, pass --least 1", manifest.ObjectName(to.Object), request, reason)
}

// CheckCallers returns an error if policies, the result of [PolicyGenerator.Policies],
// would deny a request that was served, or a caller that the log cannot show.
func (pg *PolicyGenerator) CheckCallers(policies []GeneratedPolicy) error {
	if err := pg.checkForwarders(policies); err != nil {
		return err
	}
	finder := directCallerFinder{PolicyGenerator: pg}
	for _, p := range policies {
		err := pg.leftOut[policyTarget{p.Service, p.UsesWorkloadSelector}]
		if err != nil && pg.MinOccurrencesToAllow == 0 {
			return err
		}
		if p.WaypointIdentity == "" {
			continue
		}
		if caller := finder.find(&p); caller != "" {
			return fmt.Errorf("%s can call the pods of %s without the waypoint, so this log cannot show those requests, and the policies would deny them; "+
				`add the log of the pods' ztunnel, or use "waypoint authz observe" with ztunnel's metrics`, caller, p.ProtectedResourceName)
		}
	}
	return nil
}

// A directCallerFinder looks in the input for clients that bypass waypoints.
type directCallerFinder struct {
	*PolicyGenerator
	gateways map[istio.Object]string // one for each Service that a gateway routes to
	sidecar  string                  // the name of one workload that has a sidecar
}

// find describes a client that may connect directly to the pods that p selects. It
// returns "" if there is none, or if the log has entries from those pods.
func (f *directCallerFinder) find(p *GeneratedPolicy) string {
	if f.reporters[p.Service].pods {
		return ""
	}
	set, own := f.Mesh, f.findService(p.Service)
	pods := set.WorkloadsWithLabels(own.Namespace, p.Selector)
	services := []*istio.Service{own}
	for _, w := range append(pods, &istio.Workload{Namespace: own.Namespace, Labels: own.Selector}) {
		services = append(services, set.ServicesOf(w)...)
	}
	services = slices.DeleteFunc(services, func(s *istio.Service) bool { return len(s.Selector) == 0 })
	// The pods' entries count for only one of their Services.
	if slices.ContainsFunc(services, func(s *istio.Service) bool { return f.reporters[s.Object].pods }) {
		return ""
	}
	f.index()
	for _, s := range services {
		switch {
		case f.gateways[s.Object] != "" && !set.IngressUsesWaypoint(s.Object):
			return "gateway " + f.gateways[s.Object]
		case set.ExposedBy(s.Object) != "":
			return "the clients of " + set.ExposedBy(s.Object)
		case s.Headless || s.Waypoint == nil:
			return "the clients of " + manifest.ObjectName(s.Object)
		case f.reporters[s.Object].unidentifiedClient:
			return "a sidecar or gateway that logged no identity"
		}
	}
	if by := set.ScrapedBy(services, pods); by != "" {
		return "Prometheus, which " + by + " invites,"
	}
	if f.sidecar != "" {
		return "the sidecar of " + f.sidecar
	}
	return ""
}

// index sets f.gateways and f.sidecar once.
func (f *directCallerFinder) index() {
	if f.gateways != nil {
		return
	}
	set := f.Mesh
	f.gateways = map[istio.Object]string{}
	isGateway := func(reference string) bool {
		namespace, name, ok := strings.Cut(reference, "/")
		g := set.GatewayByName(namespace, name)
		return ok && (g == nil || !g.IsWaypoint())
	}
	for _, route := range slices.Concat(set.Routes(), set.OpaqueRoutes()) {
		i := slices.IndexFunc(route.Gateways, isGateway)
		if i < 0 {
			continue
		}
		for _, rule := range route.Rules {
			for _, b := range slices.Concat(rule.Backends, rule.Standby, rule.Mirrors) {
				service, _ := set.ServiceForHost(b.Host, route.Namespace)
				f.gateways[service] = route.Gateways[i]
			}
		}
	}
	for i := range set.Mesh.Workloads {
		w := &set.Mesh.Workloads[i]
		isZtunnel := w.Labels["app"] == "ztunnel" // its container is also named istio-proxy
		if w.Mode == istio.HasSidecar && !w.Gateway && !isZtunnel {
			f.sidecar = "Workload/" + w.Namespace + "/" + w.Name
			return
		}
	}
}
