package authz

import "slices"

// forRequest returns the set that applies to the protocol of r.
func (s *PolicySet) forRequest(r *Request) *PolicySet {
	if s == nil || r.HTTP || !s.config().HasTCPRules {
		return s
	}
	s.tcpRulesOnce.Do(func() { s.tcpRules = s.deriveTCPRules() })
	return s.tcpRules
}

func (s *PolicySet) deriveTCPRules() *PolicySet {
	tcp := newPolicySet(s.action, len(s.policies))
	*tcp.config() = *s.config()
	tcp.config().HasTCPRules = false
	tcp.facts = s.facts
	tcp.indexMode = s.indexMode
	for _, p := range s.policies {
		var remover httpClauseRemover
		p.permissions = remover.rewrite(p.permissions, possibleMatch)
		p.principals = remover.rewrite(p.principals, possibleMatch)
		if !remover.found || p.ambiguityMode == possibleMatch {
			tcp.policies = append(tcp.policies, p)
		}
	}
	tcp.buildIndex(minIndexedPolicies, minIndexedOperands)
	return tcp
}

// An httpClauseRemover copies clauses without their tests of HTTP attributes.
type httpClauseRemover struct{ found bool }

// rewrite returns a copy of c in which each test of an HTTP attribute has the
// result that an unknown attribute has in the mode m.
func (h *httpClauseRemover) rewrite(c Clause, m ambiguousInputMode) Clause {
	switch c := c.(type) {
	case And:
		parts := slices.DeleteFunc(h.rewriteAll(c, m), isMatchAllClause)
		if len(parts) == 0 {
			return Always{}
		}
		return And(parts)
	case Or:
		parts := slices.DeleteFunc(h.rewriteAll(c, m), isEmptyOr)
		if slices.ContainsFunc(parts, isMatchAllClause) {
			return Always{}
		}
		return Or(parts)
	case *indexedOr:
		return h.rewrite(c.Or, m)
	case *Not:
		inner := h.rewrite(c.Clause, m.opposite())
		if isEmptyOr(inner) {
			return Always{}
		}
		return &Not{Clause: inner}
	case *MetadataIs:
		if c.Filter != jwtFilter {
			return c
		}
	case *Header, *Path, *URITemplate:
	default:
		return c
	}
	h.found = true
	if m == possibleMatch {
		return Always{}
	}
	return Or{}
}

func isEmptyOr(c Clause) bool {
	or, ok := c.(Or)
	return ok && len(or) == 0
}

func (h *httpClauseRemover) rewriteAll(clauses []Clause, m ambiguousInputMode) []Clause {
	out := make([]Clause, len(clauses))
	for i, c := range clauses {
		out[i] = h.rewrite(c, m)
	}
	return out
}
