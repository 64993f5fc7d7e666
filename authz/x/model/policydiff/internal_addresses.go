package policydiff

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// [Compare] matches ipBlocks against the client's address. In older releases of Istio, an Envoy
// waypoint matches them against an internal address, so an edit of such a rule is not compared.

// findInternalAddressEdits returns the policies that test an internal address on only one side.
// A policy that is merely renamed does not count.
func findInternalAddressEdits(ev Pair[*evaluator], v istio.Version) (edited []policyName) {
	add := func(policies, others []istio.Policy) {
		for _, p := range policies {
			hasSameSpec := func(other istio.Policy) bool {
				return other.Namespace == p.Namespace && proto.Equal(other.Spec, p.Spec)
			}
			if !slices.ContainsFunc(others, hasSameSpec) && !slices.Contains(edited, nameOf(&p)) {
				edited = append(edited, nameOf(&p))
			}
		}
	}
	before := ev.Before.internalAddressPolicies(v)
	after := ev.After.internalAddressPolicies(v)
	add(before, after)
	add(after, before)
	return edited
}

// internalAddressPolicies returns the policies for which a waypoint on the paths of ev may
// test an internal address in release v.
func (ev *evaluator) internalAddressPolicies(v istio.Version) (all []istio.Policy) {
	for _, policy := range ev.enforcedPolicies {
		isAtEnvoy := func(p *proxypath.Proxy) bool {
			mayRunEnvoy := p.Runtime() != nil && !p.Runtime().RunsGowaypoint(query.EnvoyUnlessShown)
			return mayRunEnvoy && p.Target.IsSelectedBy(policy.Namespace, policy.Spec)
		}
		if v.TestsInternalAddress(&policy) && slices.ContainsFunc(ev.listProxiesOnAllPaths(), isAtEnvoy) {
			all = append(all, policy)
		}
	}
	return all
}

// addInternalAddressEdit adds a result of [findInternalAddressEdits].
func (u *Uncompared) addInternalAddressEdit(e *edit, policy policyName) {
	message := fmt.Sprintf("%v was compared with the client's address, but before Istio 1.30.8 and 1.31.4, "+
		"an Envoy waypoint tests an internal address, which is in no range", policy)
	if !e.options.IsPatchRelease {
		message += "; if your release is newer, " + proxypath.StepToNameRelease
	}
	content := e.digest()
	if e.changedPolicies[policy] {
		content = e.digestOfPolicy(policy)
	}
	u.add("addresses of "+policy.String(), message, content)
}
