package traffic

import (
	"fmt"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A generated policy denies whatever it does not allow. This file finds the requests that
// were served, and that no rule can allow.

// hidesClient reports whether e is from a client's proxy, and lacks that client's identity.
func (e *LogEntry) hidesClient() bool { return e.loggedByClientProxy && e.Logged&Identity == 0 }

// recordLeftOut records that no rule allows e, a request to the given target that was served.
func (pg *PolicyGenerator) recordLeftOut(to policyTarget, reason string, e *LogEntry) {
	pg.recordSkipped(reason, e.requestCount())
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
// would deny a request that was served, or a waypoint that forwards requests.
func (pg *PolicyGenerator) CheckCallers(policies []GeneratedPolicy) error {
	if err := pg.checkForwarders(policies); err != nil {
		return err
	}
	for _, p := range policies {
		err := pg.leftOut[policyTarget{p.Service, p.UsesWorkloadSelector}]
		if err != nil && pg.MinOccurrencesToAllow == 0 {
			return err
		}
	}
	return nil
}
