package traffic

import (
	"net/netip"
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
)

// OpenServices returns the sorted names of the Services and ServiceEntries in set
// that any client in the mesh can call, other than those of waypoints and gateways.
// Dry-run policies do not count. If namespaces are given, it considers only those.
//
// A Service is open if the first proxy on a path to it has no ALLOW policy, unless
// another policy denies every request of an unknown client. An ALLOW policy for the
// pods behind a waypoint does not help, because it sees only the waypoint. Nor does
// one that allows some request of an unknown client without credentials.
func OpenServices(set *manifest.Set, namespaces ...string) []string {
	replayer := Replayer{Manifests: set}
	var open []string
	for i := range set.Mesh.Services {
		s := &set.Mesh.Services[i]
		if len(namespaces) > 0 && !slices.Contains(namespaces, s.Namespace) {
			continue
		}
		g := set.GatewayByName(s.Namespace, s.Name)
		if (g != nil && g.IsWaypoint()) || set.IsGateway(s.Namespace, s.Selector) {
			continue
		}
		replayer.TargetOptions.TargetName = manifest.ObjectName(s.Object)
		if replayer.isOpen() {
			open = append(open, replayer.TargetOptions.TargetName)
		}
	}
	slices.Sort(open)
	return open
}

// OpenThroughWaypoint names the Services whose pods admit a waypoint that the input does not
// give them, and at which nothing restricts the clients. suggested is the input together
// with policies, the result of [PolicyGenerator.Policies].
func OpenThroughWaypoint(suggested *manifest.Set, policies []GeneratedPolicy) (open []string) {
	routes := NewAttribution(suggested)
	replayer := Replayer{Manifests: suggested}
	isLabeled := func(o istio.Object) bool { return !suggested.MayLackWaypoint(o) }
	for _, p := range policies {
		// The backend of a route sees the waypoint of the Service that was called.
		isExplained := slices.ContainsFunc(routes.routedFrom[p.Service], isLabeled)
		if !p.UsesWorkloadSelector || p.Service.Kind == "Workload" || isLabeled(p.Service) || isExplained {
			continue
		}
		for _, rule := range p.Rules {
			for _, principal := range rule.Principals {
				w, ok := proxypath.WaypointWithIdentity(suggested, principal)
				replayer.TargetOptions = manifest.TargetOptions{TargetName: p.ProtectedResourceName, Waypoint: w.Namespace + "/" + w.Name}
				if ok && replayer.isOpen() {
					open = append(open, p.ProtectedResourceName)
				}
			}
		}
	}
	return open
}

// DescribeOpenInSomeReleases returns a sentence about the named Service, which is open in
// only some of the patch releases that the mesh may run.
func DescribeOpenInSomeReleases(name string) string {
	return name + " stays open to every client in some patch releases of Istio: " + proxypath.StepToNameRelease + "."
}

// strangerAddress is reserved for documentation, so no allowlist has it.
var strangerAddress = netip.MustParseAddr("203.0.113.7")

// isOpen reports whether any client in the mesh can call the target of r.
func (r *Replayer) isOpen() bool {
	stranger := Summary{Count: 1, Called: true}
	stranger.ClientIdentity = r.Manifests.Principal("unknown-namespace", "unknown-client")
	if hasPathWithoutAllow(r.Manifests, r.TargetOptions) {
		d, err := r.Decide(stranger.ToLogEntry())
		return err != nil || d.Decision != Denied
	}
	target, _ := r.Manifests.ChooseTarget(r.TargetOptions) // Decide reports the error
	ports := r.Manifests.Ports(target)
	if len(ports) == 0 {
		ports = []istio.Port{{}}
	}
	return slices.ContainsFunc(ports, func(port istio.Port) bool {
		stranger.Port = port.Number
		e := stranger.ToLogEntry()
		// The stranger chooses the method, path and host, and has nothing else.
		e.Logged |= SourceIP | RemoteIP | DestinationIP | SNI | UserAgent | attributeNeverLogged
		e.SourceIP = strangerAddress
		d, err := r.Decide(e)
		return err == nil && d.Decision != Denied
	})
}

// hasPathWithoutAllow reports whether the first proxy on some path to target has no
// enforced ALLOW policy.
func hasPathWithoutAllow(set *manifest.Set, target manifest.TargetOptions) bool {
	plan, err := proxypath.FindPossiblePaths(set, proxypath.Options{
		AssumeEnforced: true,
		TargetOptions:  target,
		SkipNameCheck:  true,
	})
	if err != nil {
		return true // nothing is known to protect it
	}
	for _, path := range plan.Paths {
		if len(path.Proxies) == 0 {
			return true
		}
		first := path.Proxies[0].Target
		if !slices.ContainsFunc(set.PoliciesFor(&first.Target), func(p istio.Policy) bool {
			return p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW && !manifest.IsDryRun(&p) &&
				first.IsSelectedBy(p.Namespace, p.Spec)
		}) {
			return true
		}
	}
	return false
}
