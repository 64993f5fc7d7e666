package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Behind a waypoint, the pods see the waypoint as their client. A rule that admits only
// the waypoint looks strict, but it matches every client that the waypoint lets through.

// clientsThroughWaypoint describes the clients of rule if it allows one of requests behind a
// waypoint, and no ALLOW rule limits the clients. Otherwise, it returns nil. The entries are
// those of rule.
func (ev *evaluator) clientsThroughWaypoint(
	rule authz.Source, entries []dnf.ExpandedRule, requests []query.Query,
) *UnlimitedAttribute {
	// These attributes are still the client's own behind a waypoint.
	identifiesClient := func(entry dnf.ExpandedRule) bool {
		return constrains(&entry, dnf.RemoteIP, dnf.Token, dnf.Claim)
	}
	if slices.ContainsFunc(entries, identifiesClient) || slices.ContainsFunc(entries, matchesAnyClient) {
		return nil
	}
	waypoint := ev.waypointBefore(rule, requests)
	if waypoint == nil {
		return nil
	}
	allowedBy := waypoint.Verdict.Source
	if !allowedBy.IsZero() && !slices.ContainsFunc(ev.allowEntries(allowedBy), matchesAnyClient) {
		return nil
	}
	return &UnlimitedAttribute{Name: "client", OfWaypoint: true}
}

// waypointBefore returns the result of a waypoint that passes one of requests on to a proxy
// at which rule allows it, or nil if there is none.
func (ev *evaluator) waypointBefore(rule authz.Source, requests []query.Query) *proxypath.ProxyResult {
	for i := range requests {
		result, err := ev.Evaluate(ev.pathOptions, &requests[i])
		if err != nil {
			return nil // authorizeRequest has reported it
		}
		for _, path := range result.Results {
			at := slices.IndexFunc(path, func(r proxypath.ProxyResult) bool {
				return r.WaypointIdentity != "" && r.Verdict.Source == rule
			})
			if at > 0 && path[at-1].Decision() != proxypath.Deny {
				return &path[at-1]
			}
		}
	}
	return nil
}

// matchesAnyClient reports whether entry matches every client of a waypoint. They all have
// an identity.
func matchesAnyClient(entry dnf.ExpandedRule) bool {
	a, isUnlimited := findUnlimited(&entry, "client", clientKinds)
	return isUnlimited && !a.NeedsToken && a.Except == ""
}

// constrains reports whether entry has a constraint on an attribute of one of kinds.
func constrains(entry *dnf.ExpandedRule, kinds ...dnf.AttributeKind) bool {
	return slices.ContainsFunc(entry.Constraints, func(c dnf.Constraint) bool {
		return slices.Contains(kinds, c.Attribute.Kind)
	})
}
