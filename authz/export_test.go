package authz

// ForceLinearPolicyEvaluation removes all indexes from s, so that s is
// evaluated linearly from then on.
func ForceLinearPolicyEvaluation(s *PolicySet) {
	s.index = nil
	s.attributes = nil
	for i := range s.policies {
		s.policies[i].permissions, s.policies[i].principals = removeIndexesFromOrClauses(s.policies[i].permissions),
			removeIndexesFromOrClauses(s.policies[i].principals)
	}
}

func removeIndexesFromOrClauses(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = removeIndexesFromOrClauses(c[i])
		}
	case Or:
		for i := range c {
			c[i] = removeIndexesFromOrClauses(c[i])
		}
	case *indexedOr:
		return removeIndexesFromOrClauses(c.Or)
	case *Not:
		c.Clause = removeIndexesFromOrClauses(c.Clause)
	}
	return c
}
