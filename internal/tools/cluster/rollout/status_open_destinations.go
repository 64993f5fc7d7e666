package rollout

import (
	"cmp"
	"fmt"
	"net/http"
	"net/netip"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// This file finds the destinations that look protected, but are open to every
// client: their pods admit a waypoint that lets any client through.

// maxOpenDestinations is the number of names in the warning. It covers a typical
// namespace, because the reader must act on each name and no other line has it.
const maxOpenDestinations = 30

// checkOpenDestinations warns about the destinations whose pods would deny an
// unknown client, but which that client reaches through the waypoint. That may be
// intended, so it is no failure.
func (c *policyChecker) checkOpenDestinations() {
	evaluator := &proxypath.Evaluator{Manifests: c.set}
	var names, reopened []string
	hasPodIPs := false
	destinations, meantToBeClosed := c.destinationsByAllowPolicy()
	c.reportUnreadPolicies(destinations)
	strangerIP := c.typicalPodIP()
	for _, d := range slices.Concat(destinations, meantToBeClosed) {
		isOpen, err := admitsStrangerAsWaypoint(evaluator, d, strangerIP)
		if err != nil {
			c.report.addNotChecked("policy", "whether every client can reach "+d.String(), err)
		} else if isOpen && slices.Contains(meantToBeClosed, d) {
			reopened = append(reopened, d.String())
		} else if isOpen {
			names = append(names, d.String())
			hasPodIPs = hasPodIPs || d.Kind == "Workload"
		}
	}
	if len(reopened) > 0 {
		c.report.addCheck("policy", Warning,
			"despite an ALLOW policy without rules, another one leaves "+abbreviate(reopened, maxOpenDestinations, ", ", " and")+" open to every client",
			"ALLOW policies add up. Unless that is intended, list the clients in each of their rules.")
	}
	if len(names) == 0 {
		return
	}
	list := abbreviate(names, maxOpenDestinations, ", ", " and")
	if err := c.waypointPoliciesErr(); err != nil {
		c.report.addNotChecked("policy", "whether the waypoint has a policy for "+list+", whose pods admit it", err)
		return
	}
	hint := "Unless that is intended, restrict the clients at the waypoint. " +
		"For a Service, list them in an ALLOW policy that names it in targetRefs, or deny the others on every port, including TCP ports."
	if hasPodIPs {
		// On the Gateway, an ALLOW policy would add to those of the other Services.
		hint += fmt.Sprintf(" For the IPs of a workload, add a DENY policy that targets Gateway %s. "+
			"It also applies to every Service of that Gateway, so exempt their clients.", c.report.waypoint())
	}
	c.report.addCheck("policy", Warning,
		fmt.Sprintf("the waypoint enforces no ALLOW policy for %s. "+
			"The pods restrict their clients, but admit the waypoint, so every client in the mesh gets in unless a plugin or a filter denies it.", list),
		hint)
}

// destinationsByAllowPolicy returns the destinations for which the waypoint enforces
// no ALLOW policy. Such a policy states who is meant to get in, even if that is
// everyone, whereas a DENY or CUSTOM policy may be about something else. It also returns
// those with an ALLOW policy without rules, which states that they are meant to be closed.
func (c *policyChecker) destinationsByAllowPolicy() (without, meantToBeClosed []istio.Object) {
	hasPolicy, hasEmptyPolicy := map[istio.Object]bool{}, map[istio.Object]bool{}
	for i := range c.set.Policies {
		p := &c.set.Policies[i].Policy
		if manifest.IsDryRun(p) || p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_ALLOW {
			continue
		}
		for _, d := range c.guardedHere(p) {
			hasPolicy[d] = true
			hasEmptyPolicy[d] = hasEmptyPolicy[d] || len(p.Spec.GetRules()) == 0
		}
	}
	for _, d := range c.destinations {
		if !hasPolicy[d] {
			without = append(without, d)
		} else if hasEmptyPolicy[d] {
			meantToBeClosed = append(meantToBeClosed, d)
		}
	}
	return without, meantToBeClosed
}

// reportUnreadPolicies names the namespaces of destinations whose policies could not
// be read. Their pods seem to restrict no client, so the warning cannot list them.
func (c *policyChecker) reportUnreadPolicies(destinations []istio.Object) {
	seen := map[string]bool{}
	for _, d := range destinations {
		n := c.cluster.in(d.Namespace)
		if n == nil || seen[d.Namespace] {
			continue
		}
		seen[d.Namespace] = true
		if err := n.readError(policyKind); err != nil {
			c.report.addNotChecked("policy", "whether every client can reach the pods of namespace "+d.Namespace, err)
		}
	}
}

// waypointPoliciesErr returns an error if a policy for the whole waypoint may be
// among those that could not be read.
func (c *policyChecker) waypointPoliciesErr() error {
	n := c.cluster.in(c.report.Namespace)
	if n == nil {
		return fmt.Errorf("namespace %s was not read", c.report.Namespace)
	}
	return cmp.Or(n.readError(policyKind), c.cluster.meshWideErr)
}

// typicalPodIP returns an address from the cluster's pod network. A client without an
// address would match every DENY rule about addresses, such as a list of outside ones.
func (c *policyChecker) typicalPodIP() netip.Addr {
	for i := range c.cluster.Pods {
		if p := &c.cluster.Pods[i]; p.isGatewayPod() {
			if ip, err := netip.ParseAddr(stringAt(p.decode(), "status", "podIP")); err == nil {
				return ip
			}
		}
	}
	return netip.MustParseAddr("10.244.0.1") // in a common default range
}

// admitsStrangerAsWaypoint reports whether, on some port or route of d, an unknown
// client's GET / or TCP connection reaches pods that would deny the client itself.
func admitsStrangerAsWaypoint(evaluator *proxypath.Evaluator, d istio.Object, clientIP netip.Addr) (bool, error) {
	set := evaluator.Manifests
	stranger := query.Query{
		SourceIP:       clientIP,
		ClientIdentity: set.Principal(verdict.AnyClient, verdict.AnyClient),
		Method:         http.MethodGet,
		Host:           mesh.Qualify(d.Name, d.Namespace),
		Path:           "/",

		PrefersKnownPodIP: true,
	}
	for _, traffic := range policydiff.TrafficTo(d, set, set) {
		stranger.IsTCPConnection = traffic.TCP
		options := proxypath.OptionsTo(set, d, traffic.TCP)
		ports := slices.Concat(traffic.Ports, traffic.ExtraPorts)
		if len(ports) == 0 {
			ports = []uint16{0} // a workload need not declare its ports
		}
		for _, port := range ports {
			options.Port = port
			paths, err := evaluator.PossibleProxyPaths(options)
			if err != nil {
				return false, err
			}
			for _, path := range paths.For(nil).Paths {
				if isOpen, err := deniesOnlyDirectly(evaluator, path.Proxies, stranger); isOpen || err != nil {
					return isOpen, err
				}
			}
		}
	}
	return false, nil
}

// deniesOnlyDirectly reports whether proxies allow q, and end with a ztunnel that
// admits a waypoint, but would deny q from the client itself.
func deniesOnlyDirectly(evaluator *proxypath.Evaluator, proxies []proxypath.Proxy, q query.Query) (bool, error) {
	if len(proxies) == 0 {
		return false, nil
	}
	behindWaypoint := &proxies[len(proxies)-1]
	if behindWaypoint.Enforcer != istio.ByZtunnel || behindWaypoint.WaypointIdentity == "" {
		return false, nil
	}
	for i := range proxies {
		if result, err := evaluator.EvaluateAt(&proxies[i], q); err != nil || result.Decision() != proxypath.Allow {
			return false, err
		}
	}
	direct := *behindWaypoint
	direct.WaypointIdentity = ""
	result, err := evaluator.EvaluateAt(&direct, q)
	return err == nil && proxypath.IsDenialByZtunnel(result), err
}
