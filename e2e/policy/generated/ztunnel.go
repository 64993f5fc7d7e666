package generated

import (
	"net/netip"
	"slices"
	"strings"

	"istio.io/istio/pkg/util/sets"
	"istio.io/istio/pkg/workloadapi"
	"istio.io/istio/pkg/workloadapi/security"

	"github.com/gowaypoint/gowaypoint/e2e/lab/ztun"
)

// This file follows ztunnel's src/proxy/outbound.rs and src/rbac.rs.

func addressOf(w *workloadapi.Workload) netip.Addr {
	ip, _ := netip.AddrFromSlice(w.GetAddresses()[0])
	return ip
}

// lookup returns the service or the workload that has an address.
func (c *Cluster) lookup(ip netip.Addr) (*workloadapi.Service, *workloadapi.Workload) {
	found, _ := c.istiod.Env().AddressInformation(sets.New("/" + ip.String()))
	var workload *workloadapi.Workload
	for _, a := range found {
		if a.GetService() != nil {
			return a.GetService(), nil
		}
		workload = a.GetWorkload()
	}
	return nil, workload
}

// endpoints returns the workloads of the service namespace/hostname.
func (c *Cluster) endpoints(service string) []*workloadapi.Workload {
	all, _ := c.istiod.Env().AddressInformation(nil)
	var out []*workloadapi.Workload
	for _, a := range all {
		if a.GetWorkload().GetServices()[service] != nil {
			out = append(out, a.GetWorkload())
		}
	}
	slices.SortFunc(out, func(a, b *workloadapi.Workload) int { return strings.Compare(a.GetUid(), b.GetUid()) })
	return out
}

// balance calls send for each endpoint of service, with f addressed to it.
func (c *Cluster) balance(service *workloadapi.Service, f flow,
	send func(*workloadapi.Workload, flow) Outcome) []Outcome {
	key := service.GetNamespace() + "/" + service.GetHostname()
	var out []Outcome
	for _, w := range c.endpoints(key) {
		for _, port := range w.GetServices()[key].GetPorts() {
			if port.GetServicePort() == uint32(f.to.Port()) {
				next := f
				next.to = netip.AddrPortFrom(addressOf(w), uint16(port.GetTargetPort()))
				out = append(out, send(w, next))
			}
		}
	}
	return out
}

// sendOverNetwork sends f to its address. kube-proxy knows only Services.
func (c *Cluster) sendOverNetwork(f flow) []Outcome {
	service, _ := c.lookup(f.to.Addr())
	if service == nil {
		return []Outcome{c.deliver(f)}
	}
	if !strings.HasSuffix(service.GetHostname(), ".svc.cluster.local") {
		return nil
	}
	return c.balance(service, f, func(_ *workloadapi.Workload, f flow) Outcome { return c.deliver(f) })
}

func (c *Cluster) sendFromZtunnel(client *pod, f flow) []Outcome {
	direct := func(w *workloadapi.Workload, f flow) Outcome {
		if w.GetTunnelProtocol() == workloadapi.TunnelProtocol_HBONE {
			f.transport = hbone
			f.identity = client.identity()
		}
		return c.deliver(f)
	}
	service, workload := c.lookup(f.to.Addr())
	waypoint := service.GetWaypoint()
	if service == nil {
		waypoint = workload.GetWaypoint()
	}
	switch {
	case waypoint != nil:
		name := waypoint.GetHostname()
		at := addressOf(c.endpoints(name.GetNamespace() + "/" + name.GetHostname())[0])
		return []Outcome{c.sendToWaypoint(client, c.podAt(at), f)}
	case service != nil:
		return c.balance(service, f, direct)
	}
	return []Outcome{direct(workload, f)}
}

// ztunnelAllows reports whether the ztunnel of p accepts the connection of f.
// The generator writes no conditions on the client's address.
func (c *Cluster) ztunnelAllows(p *pod, f *flow) bool {
	_, w := c.lookup(p.ip)
	hasAllow, allowed := false, false
	for _, one := range c.istiod.Env().Policies(nil) {
		a := one.Authorization
		applies := a.GetScope() == security.Scope_GLOBAL ||
			(a.GetScope() == security.Scope_NAMESPACE && a.GetNamespace() == p.namespace) ||
			slices.Contains(w.GetAuthorizationPolicies(), a.GetNamespace()+"/"+a.GetName())
		if a == nil || !applies || a.GetDryRun() {
			continue
		}
		matches := ztun.ConnInfoForAuthz{Principal: f.identity, Destination: f.to}.MatchesPolicy(a)
		if a.GetAction() == security.Action_DENY && matches {
			return false
		}
		if a.GetAction() == security.Action_ALLOW {
			hasAllow = true
			allowed = allowed || matches
		}
	}
	return allowed || !hasAllow
}
