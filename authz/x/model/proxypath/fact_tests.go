package proxypath

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
)

// This file finds the values of facts that the policies tell apart. Each line of a log
// needs them, so they are computed once for each combination of proxies.

// A factTests holds the conditions on facts in the policies of some proxies, and a value
// for each way to meet them. A list of values is nil if no condition tests its fact.
type factTests struct {
	hosts, ports []string
	// sourceIPs is for the conditions on a peer's own address, and peerIPs also for those
	// on the remote address.
	sourceIPs, peerIPs []string
	destinationIPs     []netip.Addr
	testsRemoteIP      bool

	constraints []dnf.Constraint
	parts       []*factTests              // those that were joined
	joined      map[*factTests]*factTests // the results of join
}

func newFactTests(constraints []dnf.Constraint) *factTests {
	isRemoteIP := func(c dnf.Constraint) bool { return c.Attribute.Kind == dnf.RemoteIP }
	return &factTests{
		hosts:          witness.Hosts(constraints),
		ports:          portsToTry(constraints),
		sourceIPs:      formatAddresses(witness.Addresses(constraints, dnf.SourceIP)),
		peerIPs:        formatAddresses(witness.Addresses(constraints, dnf.SourceIP, dnf.RemoteIP)),
		destinationIPs: witness.Addresses(constraints, dnf.DestinationIP),
		testsRemoteIP:  slices.ContainsFunc(constraints, isRemoteIP),
		constraints:    constraints,
	}
}

// testsAt returns the tests in the policies of the proxy of r. It may omit those of the
// rules for other paths and hosts.
func (e *Evaluator) testsAt(r *ProxyResult) *factTests {
	if r.Rules.tests == nil {
		isForOthers := func(p istio.Policy) bool { return !r.Target.IsSelectedBy(p.Namespace, p.Spec) }
		policies := slices.DeleteFunc(e.policiesOf(r.Proxy), isForOthers)
		r.Rules.tests = newFactTests(constraintsOf(policies))
		if len(r.Rules.tests.peerIPs) > maxUnscopedAddresses {
			r.Rules.scoped = newScopedTests(policies, &r.Target.Target)
		}
	}
	if r.Rules.scoped != nil && hasFinalScope(r) {
		return r.Rules.scoped.testsFor(r)
	}
	return r.Rules.tests
}

// join returns the tests of both t and other.
func (t *factTests) join(other *factTests) *factTests {
	switch {
	case len(other.constraints) == 0 || t == other || slices.Contains(t.parts, other):
		return t
	case len(t.constraints) == 0:
		return other
	case t.joined == nil:
		t.joined = map[*factTests]*factTests{}
	}
	if t.joined[other] == nil {
		both := newFactTests(slices.Concat(t.constraints, other.constraints))
		both.parts = append(slices.Clip(t.parts), t, other)
		t.joined[other] = both
	}
	return t.joined[other]
}

// sourceAddresses returns the addresses to try for the peer of the proxies. Those are the
// known ones, if there are any. isRemote is true if the peer's address is also tested as the
// remote one.
func (t *factTests) sourceAddresses(isRemote bool, known []netip.Addr) []string {
	possible := t.sourceIPs
	if isRemote {
		possible = t.peerIPs
	}
	if possible != nil && known != nil {
		return formatAddresses(known)
	}
	return slices.Clip(possible)
}

// constraintsOf returns the conditions on facts in policies. Rules that differ only in a
// list of addresses yield one condition, because it does not matter which of them matches.
func constraintsOf(policies []istio.Policy) (all []dnf.Constraint) {
	kinds := []dnf.AttributeKind{dnf.Host, dnf.SourceIP, dnf.RemoteIP, dnf.DestinationIP, dnf.Port}
	listsByRule := map[string]int{} // indexes in all
	for _, rule := range dnf.ExpandRules(policies) {
		for i, c := range rule.Constraints {
			if !slices.Contains(kinds, c.Attribute.Kind) {
				continue
			}
			isAddress := c.Attribute.Kind == dnf.SourceIP || c.Attribute.Kind == dnf.RemoteIP
			if !isAddress || len(c.NotValues) > 0 {
				all = append(all, c)
				continue
			}

			key := keyWithoutValues(rule, i)
			if k, ok := listsByRule[key]; ok {
				all[k].Values = append(all[k].Values, c.Values...)
				continue
			}
			listsByRule[key] = len(all)
			c.Values = slices.Clone(c.Values)
			all = append(all, c)
		}
	}
	return all
}

// keyWithoutValues is equal for rules that differ only in the values of their constraint i.
func keyWithoutValues(rule dnf.ExpandedRule, i int) string {
	rule.Constraints = slices.Clone(rule.Constraints)
	rule.Constraints[i].Values = nil
	p := rule.Policy()
	return fmt.Sprint(i, manifest.IsDryRun(p), p.Spec.GetProvider().GetName(), rule.DeduplicationKey())
}

// portsToTry returns the ports that the constraints name, and one that they do not. It
// returns nil if they name none.
func portsToTry(tested []dnf.Constraint) (ports []string) {
	for _, c := range tested {
		if c.Attribute.Kind == dnf.Port {
			ports = append(append(ports, c.Values...), c.NotValues...)
		}
	}
	if ports == nil {
		return nil
	}
	slices.Sort(ports)
	other := 80
	for slices.Contains(ports, strconv.Itoa(other)) {
		other++
	}
	return append(slices.Compact(ports), strconv.Itoa(other))
}
