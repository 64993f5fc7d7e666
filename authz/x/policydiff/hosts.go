package policydiff

import "slices"

// DroppedHosts returns the hosts that a ServiceEntry's policies stop covering,
// because the hosts or the whole ServiceEntry were deleted. Unlike a deleted
// Service, such a host may stay reachable, which [Compare] does not evaluate.
func DroppedHosts(before, after PolicyRevision, o Options) ([]string, error) {
	if before.Absent {
		return nil, nil
	}
	var hosts [2][]string
	for i, side := range []PolicyRevision{before, after} {
		ev, err := newRevisionEvaluator(side, &o)
		if err != nil {
			return nil, err
		}
		if len(ev.enforcedPolicies) == 0 {
			return nil, nil // nothing is lost, or Compare reports the loss
		}
		if !side.Absent {
			hosts[i] = side.Manifests.ServiceEntryHosts(ev.plans[0].Destination)
		}
	}
	return slices.DeleteFunc(slices.Clone(hosts[0]), func(h string) bool { return slices.Contains(hosts[1], h) }), nil
}
