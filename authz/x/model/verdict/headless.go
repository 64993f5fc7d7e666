package verdict

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file judges headless Services, whose clients connect to pod IPs and so bypass a
// waypoint for Services.

// HeadlessHint is the advice for a headless Service that is labeled to use a
// waypoint for Services.
const HeadlessHint = "If it needs no waypoint, as a database may not, label it " + mesh.LabelUseWaypoint + "=none. " +
	"Otherwise, label the waypoint " + mesh.LabelWaypointFor + "=all, or give the Service a cluster IP. " +
	findingid.EnrollmentCaution + " " + findingid.TrafficTypeCaution

// IsBypassedByHeadless reports whether a headless Service allows a request that the
// given policies would deny at the waypoint, if the Service had a cluster IP.
func IsBypassedByHeadless(set *manifest.Set, service, waypoint istio.Object, policies ...*istio.Policy) (bool, error) {
	// ALLOW policies add up, so one denies only what the others do not allow.
	isAllow := func(p *istio.Policy) bool { return p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW }
	hasAllow := slices.ContainsFunc(policies, isAllow)
	intended := set.WithPolicies(slices.DeleteFunc(slices.Clone(set.Policies), func(other manifest.Policy) bool {
		isGiven := slices.ContainsFunc(policies, func(p *istio.Policy) bool {
			return p.Namespace == other.Namespace && p.Name == other.Name
		})
		addsUp := hasAllow && isAllow(&other.Policy) && len(manifest.TargetRefs(&other.Policy)) > 0
		return !isGiven && !addsUp
	}))
	for i := range intended.Mesh.Services {
		if s := &intended.Mesh.Services[i]; s.Object == service {
			s.Headless = false
			s.Waypoint = &waypoint
		}
	}
	change, err := policydiff.FindChange(intended, set, service, policydiff.AllowsMore)
	return change != nil, err
}

// MayServeHTTP reports whether a Service has a port that is not declared as TCP.
// A headless Service without ports leads to all ports of its pods.
func MayServeHTTP(set *manifest.Set, service istio.Object) bool {
	ports := set.Ports(service)
	return len(ports) == 0 || slices.ContainsFunc(ports, func(p istio.Port) bool { return p.HTTP })
}
