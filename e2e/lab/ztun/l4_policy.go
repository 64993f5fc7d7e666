package ztun

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"istio.io/istio/pkg/workloadapi/security"
)

// PolicyTypeURL is the xDS type URL of the L4 policies that istiod derives from
// AuthorizationPolicy and PeerAuthentication resources for ztunnel.
const PolicyTypeURL = "type.googleapis.com/istio.security.Authorization"

// A ConnInfoForAuthz holds the attributes of a connection that L4 policies are
// evaluated against.
type ConnInfoForAuthz struct {
	// Principal is the client's identity in the form
	// TRUSTDOMAIN/ns/NAMESPACE/sa/ACCOUNT. It is empty without mTLS.
	Principal   string
	SourceIP    netip.Addr
	Destination netip.AddrPort
}

// A connAllowedByPolicy is an open connection that the policies allowed. It is
// rechecked after every configuration change.
type connAllowedByPolicy struct {
	ConnInfoForAuthz
	terminate func()
}

// AuthorizeAndWatchConn evaluates the L4 authorization policies for the
// connection c and returns an error if they deny it. If a later configuration
// change denies an admitted connection, the store calls the terminate callback.
// Calling the returned function stops these checks.
func (cs *MeshConfigStore) AuthorizeAndWatchConn(c ConnInfoForAuthz, terminate func()) (release func(), err error) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if err := cs.authorize(c); err != nil {
		return nil, err
	}
	a := &connAllowedByPolicy{c, terminate}
	if cs.authorizedConns == nil {
		cs.authorizedConns = map[*connAllowedByPolicy]bool{}
	}
	cs.authorizedConns[a] = true
	return func() {
		cs.mu.Lock()
		defer cs.mu.Unlock()
		delete(cs.authorizedConns, a)
	}, nil
}

// closeNewlyDeniedConns terminates the admitted connections that the policies
// no longer allow. The caller must hold cs.mu.
func (cs *MeshConfigStore) closeNewlyDeniedConns() {
	for a := range cs.authorizedConns {
		if cs.authorize(a.ConnInfoForAuthz) != nil {
			delete(cs.authorizedConns, a)
			go a.terminate() // terminate may acquire a lock
		}
	}
}

// authorize returns an error if c is denied, which is when a DENY policy
// matches, or when there are ALLOW policies and none matches. The applicable
// policies are the mesh-wide ones, those of the destination workload's
// namespace, and those that select the workload.
func (cs *MeshConfigStore) authorize(c ConnInfoForAuthz) error {
	to := cs.workloadByIP(c.Destination.Addr())
	if to == nil {
		return fmt.Errorf("no workload has the address %v", c.Destination.Addr())
	}
	allowed, wanted := false, false
	for name, p := range cs.policies {
		switch {
		case p.DryRun,
			p.Scope == security.Scope_NAMESPACE && p.Namespace != to.Namespace,
			p.Scope == security.Scope_WORKLOAD_SELECTOR && !slices.Contains(to.AuthorizationPolicies, name):
		case p.Action == security.Action_DENY:
			if c.MatchesPolicy(p) {
				return fmt.Errorf("denied by policy %s", name)
			}
		default:
			wanted = true
			allowed = allowed || c.MatchesPolicy(p)
		}
	}
	if wanted && !allowed {
		return errors.New("denied: no ALLOW policy matches")
	}
	return nil
}

// MatchesPolicy reports whether the connection c matches the ztunnel
// authorization policy p. The policy has three levels. At least one of its
// Groups must match. A group matches if all of its Rules do. A rule matches if
// it has no Matches or if c satisfies one of them. As in the src/rbac.rs of
// ztunnel 1.32.2, an empty Match, which istiod leaves in place of HTTP
// attributes, matches in a DENY policy only.
func (c ConnInfoForAuthz) MatchesPolicy(p *security.Authorization) bool {
	matches := func(m *security.Match) bool {
		if proto.Size(m) == 0 {
			return p.Action == security.Action_DENY
		}
		return c.matchesAllConditions(m)
	}
	return slices.ContainsFunc(p.Groups, func(rule *security.Group) bool {
		return !slices.ContainsFunc(rule.Rules, func(clause *security.Rules) bool {
			return len(clause.Matches) > 0 && !slices.ContainsFunc(clause.Matches, matches)
		})
	})
}

// matchesAllConditions reports whether the connection c matches every condition
// that is set in m. It returns false if m has no condition that ztunnel
// supports.
func (c ConnInfoForAuthz) matchesAllConditions(m *security.Match) bool {
	var namespace, account string
	if parts := strings.Split(c.Principal, "/"); len(parts) == 5 {
		namespace = parts[2]
		account = parts[4]
	}
	client := func(s *security.StringMatch) bool { return c.Principal != "" && matchesString(s, c.Principal) }
	within := func(s *security.StringMatch) bool { return matchesString(s, namespace) }
	is := func(s *security.ServiceAccountMatch) bool {
		return c.Principal != "" && s.Namespace == namespace && s.ServiceAccount == account
	}
	lists := []attributeMatchResult{
		matchIncludedAndExcluded(m.Principals, m.NotPrincipals, client),
		matchIncludedAndExcluded(m.Namespaces, m.NotNamespaces, within),
		matchIncludedAndExcluded(m.ServiceAccounts, m.NotServiceAccounts, is),
		matchIncludedAndExcluded(m.SourceIps, m.NotSourceIps, cidrMatcher(c.SourceIP)),
		matchIncludedAndExcluded(m.DestinationIps, m.NotDestinationIps, cidrMatcher(c.Destination.Addr())),
		matchIncludedAndExcluded(m.DestinationPorts, m.NotDestinationPorts, func(port uint32) bool {
			return port == uint32(c.Destination.Port())
		}),
	}
	return !slices.Contains(lists, matchFailure) && slices.Contains(lists, matchSuccess)
}

// An attributeMatchResult is the outcome of comparing one attribute of a
// connection, such as the client identity, with a pair of policy fields, such
// as principals and notPrincipals.
type attributeMatchResult int

const (
	matchNotConfigured attributeMatchResult = iota // both lists are empty
	matchSuccess
	matchFailure
)

func matchIncludedAndExcluded[T any](wanted, unwanted []T, matches func(T) bool) attributeMatchResult {
	switch {
	case len(wanted)+len(unwanted) == 0:
		return matchNotConfigured
	case len(wanted) > 0 && !slices.ContainsFunc(wanted, matches), slices.ContainsFunc(unwanted, matches):
		return matchFailure
	}
	return matchSuccess
}

// cidrMatcher returns a function that reports whether an address block contains
// ip.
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
	return s != "" // presence match
}
