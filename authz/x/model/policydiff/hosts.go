package policydiff

import "slices"

// DroppedHosts returns the hosts that a ServiceEntry's policies stop covering,
// because the hosts or the whole ServiceEntry were deleted. Unlike a deleted
// Service, such a host may stay reachable, which [Compare] does not evaluate.
func DroppedHosts(before, after PolicyRevision, o Options) ([]string, error) {
	if before.Absent {
		return nil, nil
	}
	var hosts Pair[[]string]
	for side, revision := range (Pair[PolicyRevision]{before, after}).all() {
		ev, err := newRevisionEvaluator(revision, &o)
		if err != nil {
			return nil, err
		}
		if len(ev.enforcedPolicies) == 0 {
			return nil, nil // nothing is lost, or Compare reports the loss
		}
		if !revision.Absent {
			hosts.set(side, revision.Manifests.ServiceEntryHosts(ev.destination()))
		}
	}
	isKept := func(host string) bool { return slices.Contains(hosts.After, host) }
	return slices.DeleteFunc(slices.Clone(hosts.Before), isKept), nil
}
