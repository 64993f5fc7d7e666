package traffic

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A generated policy denies whatever it does not allow. This file finds the requests that
// were served, and that no rule can allow.

// hidesClient reports whether e is from a client's proxy, and lacks that client's identity.
func (e *LogEntry) hidesClient() bool { return e.loggedByClientProxy && e.Logged&Identity == 0 }

// recordLeftOut records that no rule allows e, a request to the given target that was served.
func (pg *PolicyGenerator) recordLeftOut(to policyTarget, reason string, e *LogEntry) {
	pg.recordSkipped(reason, e.requestCount())
	// The pods' own entries name a client whose proxy does not.
	if reason != skipNoZtunnelIdentity || !e.hidesClient() {
		pg.describeLeftOut(to, ObservedRequest{Client: e.clientName(), Method: e.Method, Path: e.Path}, reason)
	}
}

// describeLeftOut sets the error for a target, unless an earlier request has set it.
func (pg *PolicyGenerator) describeLeftOut(to policyTarget, request ObservedRequest, reason string) {
	if pg.leftOut[to] != nil {
		return
	}
	if pg.leftOut == nil {
		pg.leftOut = map[policyTarget]error{}
	}
	pg.leftOut[to] = fmt.Errorf("the policy for %s would deny a request that was served (%s), because %s; "+
		"to omit such requests, pass --least 1", manifest.ObjectName(to.Object), request, reason)
}

// CheckCallers returns an error if policies, the result of [PolicyGenerator.Policies],
// would deny a request that was served, or a waypoint that forwards requests.
func (pg *PolicyGenerator) CheckCallers(policies []GeneratedPolicy) error {
	if err := pg.checkForwarders(policies); err != nil {
		return err
	}
	if pg.MinOccurrencesToAllow != 0 {
		return nil
	}
	if err := pg.findDeniedRequests(policies); err != nil {
		return err
	}
	for _, p := range policies {
		if err := pg.leftOut[policyTarget{p.Service, p.UsesWorkloadSelector}]; err != nil {
			return err
		}
	}
	return nil
}
