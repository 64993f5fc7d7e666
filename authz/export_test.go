package authz

// DisablePolicyIndexes removes all indexes from s, so that s is evaluated
// linearly from then on.
func DisablePolicyIndexes(s *PolicySet) {
	s.index, s.indexedRequestAttributes = nil, nil
	for i := range s.policies {
		s.policies[i].permissions, s.policies[i].principals = replaceIndexedOrsWithPlainOrs(s.policies[i].permissions),
			replaceIndexedOrsWithPlainOrs(s.policies[i].principals)
	}
}

func replaceIndexedOrsWithPlainOrs(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = replaceIndexedOrsWithPlainOrs(c[i])
		}
	case Or:
		for i := range c {
			c[i] = replaceIndexedOrsWithPlainOrs(c[i])
		}
	case *indexedOrClause:
		return replaceIndexedOrsWithPlainOrs(c.Or)
	case *Not:
		c.Clause = replaceIndexedOrsWithPlainOrs(c.Clause)
	}
	return c
}
