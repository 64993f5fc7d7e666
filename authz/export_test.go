package authz

// DropIndex removes all indexes from s, so that s is evaluated linearly from
// then on.
func DropIndex(s *PolicySet) {
	s.index, s.indexedAttributes = nil, nil
	for i := range s.policies {
		s.policies[i].permissions, s.policies[i].principals = stripClauseIndexes(s.policies[i].permissions),
			stripClauseIndexes(s.policies[i].principals)
	}
}

func stripClauseIndexes(c Clause) Clause {
	switch c := c.(type) {
	case And:
		for i := range c {
			c[i] = stripClauseIndexes(c[i])
		}
	case Or:
		for i := range c {
			c[i] = stripClauseIndexes(c[i])
		}
	case *indexedOr:
		return stripClauseIndexes(c.Or)
	case *Not:
		c.Clause = stripClauseIndexes(c.Clause)
	}
	return c
}
