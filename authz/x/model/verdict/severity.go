package verdict

import (
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// A Severity says how serious a pitfall of a policy is.
type Severity int

const (
	// None is for mere advice, which is left to "waypoint authz lint".
	None Severity = iota
	// Warning is for a pitfall that may be intended.
	Warning
	// Failure is for a pitfall that keeps the policy from working as written.
	Failure
)

// Rate returns how serious the pitfall with the given ID is for a policy whose
// enforcement is e. waypointHasPolicies is true if the waypoint that is being
// checked is known to enforce some policy.
func Rate(id string, e istio.Enforcement, waypointHasPolicies bool) Severity {
	enforced := IsEnforced(e)
	failsIf := func(condition bool) Severity {
		if condition {
			return Failure
		}
		return Warning
	}
	switch id {
	case findingid.SelectorBehindWaypoint, findingid.NamespaceWideNotAtWaypoint,
		findingid.GatewaysToo, findingid.IPAtWaypoint:
		return None
	case findingid.AroundWaypoint:
		return None // "waypoint status" reports it once for each Service
	case findingid.SeesWaypointIdentity:
		return None // FindHiddenClient evaluates its effect
	case findingid.TargetMissing, findingid.TargetOtherNamespace, findingid.TargetKind,
		findingid.TargetNamespace, findingid.TargetWithoutWaypoint, findingid.WaypointMissing,
		findingid.WaypointFor, findingid.Headless, findingid.ActionAtZtunnel, findingid.L7AtZtunnel,
		findingid.DenyL7AtZtunnel,
		findingid.GatewayClassOutsideRoot, findingid.GatewayClassName, findingid.GatewayClassVersion:
		return Failure
	case findingid.GatewayMissing, findingid.GatewayOtherNamespace, findingid.SelectsWaypoint,
		findingid.EmptySelector:
		return failsIf(!enforced) // "waypoint delete" leaves a Gateway's name among other targets
	case findingid.WaypointUnused:
		if enforced {
			return None // a rollout leaves the old Gateway among the targets
		}
		return failsIf(!waypointHasPolicies)
	}
	return Warning
}

// Hint returns the fix for p, with a caution if that moves traffic.
func Hint(p *istio.Pitfall) string {
	switch p.ID {
	case findingid.WaypointUnused, findingid.TargetWithoutWaypoint, findingid.WaypointMissing:
		return p.Fix + " " + findingid.LabelCaution
	case findingid.Headless, findingid.WaypointFor:
		return p.Fix + " " + findingid.TrafficTypeCaution
	}
	return p.Fix
}

// IsEnforced reports whether some enforcer in e is not an unused waypoint.
func IsEnforced(e istio.Enforcement) bool {
	unused := 0
	for _, pitfall := range e.Traps {
		if pitfall.ID == findingid.WaypointUnused {
			unused++
		}
	}
	return len(e.By) > unused
}
