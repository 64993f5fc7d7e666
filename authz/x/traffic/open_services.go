package traffic

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
)

// OpenServices returns the sorted names of the Services and ServiceEntries in set
// that any client in the mesh can call, other than those of waypoints and gateways.
// Dry-run policies do not count.
//
// A Service is open if the first proxy on a path to it has no ALLOW policy, unless
// another policy denies every request of an unknown client. An ALLOW policy for the
// pods behind a waypoint does not help, because it sees only the waypoint.
func OpenServices(set *manifest.Set) []string {
	stranger := Summary{Count: 1, Called: true}
	stranger.ClientIdentity = set.Principal("unknown-namespace", "unknown-client")
	replayer := Replayer{Manifests: set}
	var open []string
	for i := range set.Mesh.Services {
		s := &set.Mesh.Services[i]
		g := set.GatewayByName(s.Namespace, s.Name)
		if (g != nil && g.IsWaypoint()) || set.IsGateway(s.Namespace, s.Selector) {
			continue
		}
		name := manifest.ObjectName(s.Object)
		if !hasPathWithoutAllow(set, name) {
			continue
		}
		replayer.TargetOptions.TargetName = name
		if d, err := replayer.Decide(stranger.ToLogEntry()); err != nil || d.Decision != Denied {
			open = append(open, name)
		}
	}
	slices.Sort(open)
	return open
}

// hasPathWithoutAllow reports whether the first proxy on some path to the named
// destination has no enforced ALLOW policy.
func hasPathWithoutAllow(set *manifest.Set, name string) bool {
	plan, err := proxypath.FindPossiblePaths(set, proxypath.Options{
		AssumeEnforced: true,
		TargetOptions:  manifest.TargetOptions{TargetName: name},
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
