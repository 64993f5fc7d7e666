package ztun

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"istio.io/istio/pkg/workloadapi/security"
)

// PolicyType is the type of the resources that say who may connect to whom: AuthorizationPolicy and PeerAuthentication, as istiod writes them for ztunnels.
const PolicyType = "type.googleapis.com/istio.security.Authorization"

// Connection is what a ztunnel knows of one when it decides.
type Connection struct {
	Principal string     // the identity, trust domain/ns/…/sa/…; empty without mTLS
	From      netip.Addr // where it comes from
	To        netip.AddrPort
}

// admission is a connection that was allowed, and is watched as long as it is open.
type admittedConn struct {
	Connection
	terminate func()
}

// Admit decides about a connection as a ztunnel does. One that is allowed is cut as soon as the policies say otherwise, until it is released.
func (d *Directory) Admit(c Connection, terminate func()) (release func(), err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if err := d.authorize(c); err != nil {
		return nil, err
	}
	a := &admittedConn{c, terminate}
	if d.admitted == nil {
		d.admitted = map[*admittedConn]bool{}
	}
	d.admitted[a] = true
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.admitted, a)
	}, nil
}

// review cuts what is no longer allowed.
func (d *Directory) recheckAdmitted() {
	for a := range d.admitted {
		if d.authorize(a.Connection) != nil {
			delete(d.admitted, a)
			go a.terminate() // which may take a lock
		}
	}
}

// permit returns why a connection is refused: a DENY policy of the workload matches, or it has ALLOW policies, and none does. Its policies are those of the
// whole mesh, of its namespace, and those that select it.
func (d *Directory) authorize(c Connection) error {
	to := d.workloadByIP(c.To.Addr())
	if to == nil {
		return fmt.Errorf("no workload has the address %v", c.To.Addr())
	}
	allowed, wanted := false, false
	for name, p := range d.policies {
		switch {
		case p.DryRun,
			p.Scope == security.Scope_NAMESPACE && p.Namespace != to.Namespace,
			p.Scope == security.Scope_WORKLOAD_SELECTOR && !slices.Contains(to.AuthorizationPolicies, name):
		case p.Action == security.Action_DENY:
			if c.Matches(p) {
				return fmt.Errorf("denied by policy %s", name)
			}
		default:
			wanted = true
			allowed = allowed || c.Matches(p)
		}
	}
	if wanted && !allowed {
		return errors.New("denied: no ALLOW policy matches")
	}
	return nil
}

// Matches tells whether some rule of a policy fits: one of which each clause has an alternative that does.
func (c Connection) Matches(p *security.Authorization) bool {
	return slices.ContainsFunc(p.Groups, func(rule *security.Group) bool {
		return !slices.ContainsFunc(rule.Rules, func(clause *security.Rules) bool {
			return len(clause.Matches) > 0 && !slices.ContainsFunc(clause.Matches, c.satisfies)
		})
	})
}

// fits compares with one alternative: each of its lists has to. One in which nothing is left that a ztunnel knows fits nobody.
func (c Connection) satisfies(m *security.Match) bool {
	var namespace, account string
	if parts := strings.Split(c.Principal, "/"); len(parts) == 5 {
		namespace, account = parts[2], parts[4]
	}
	client := func(s *security.StringMatch) bool { return c.Principal != "" && matchesString(s, c.Principal) }
	within := func(s *security.StringMatch) bool { return matchesString(s, namespace) }
	is := func(s *security.ServiceAccountMatch) bool {
		return c.Principal != "" && s.Namespace == namespace && s.ServiceAccount == account
	}
	lists := []matchResult{
		matchLists(m.Principals, m.NotPrincipals, client),
		matchLists(m.Namespaces, m.NotNamespaces, within),
		matchLists(m.ServiceAccounts, m.NotServiceAccounts, is),
		matchLists(m.SourceIps, m.NotSourceIps, cidrMatcher(c.From)),
		matchLists(m.DestinationIps, m.NotDestinationIps, cidrMatcher(c.To.Addr())),
		matchLists(m.DestinationPorts, m.NotDestinationPorts, func(port uint32) bool {
			return port == uint32(c.To.Port())
		}),
	}
	return !slices.Contains(lists, matchFailure) && slices.Contains(lists, matchSuccess)
}

// comparison is what comes of a pair of lists: what is wanted, and what is not.
type matchResult int

const (
	matchUnset matchResult = iota // both are empty
	matchSuccess
	matchFailure
)

func matchLists[T any](wanted, unwanted []T, matches func(T) bool) matchResult {
	switch {
	case len(wanted)+len(unwanted) == 0:
		return matchUnset
	case len(wanted) > 0 && !slices.ContainsFunc(wanted, matches), slices.ContainsFunc(unwanted, matches):
		return matchFailure
	}
	return matchSuccess
}

// in returns whether an address lies in a block.
func cidrMatcher(ip netip.Addr) func(*security.Address) bool {
	return func(block *security.Address) bool {
		base, ok := netip.AddrFromSlice(block.Address)
		return ok && netip.PrefixFrom(base, int(block.Length)).Masked().Contains(ip)
	}
}

func matchesString(m *security.StringMatch, s string) bool {
	switch m := m.MatchType.(type) {
	case *security.StringMatch_Exact:
		return s == m.Exact
	case *security.StringMatch_Prefix:
		return strings.HasPrefix(s, m.Prefix)
	case *security.StringMatch_Suffix:
		return strings.HasSuffix(s, m.Suffix)
	}
	return s != "" // presence
}
