package authz

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// generatePolicies returns n policies whose names sort in numeric order. Policy
// i consists of clause(i).
func generatePolicies(n int, clause func(i int) Clause) []Policy {
	var all []Policy
	for i := range n {
		all = append(all, policyWithClauses(fmt.Sprintf("%03d", i), clause(i)))
	}
	return all
}

func exactHeaderClause(name string, value int) Clause {
	return &Header{Name: name, Pattern: Exact(fmt.Sprint(value))}
}

// TestPolicyIsIndexedByItsRarestHeaderValue covers policies that test several
// headers. It verifies that the index looks up each policy by the header whose
// value the fewest other policies share.
//
// An expected string such as "b from 0" means that the index has a top-level
// lookup table for header b, starting with policy 0. Values are counted by
// hash, so a new hash function may require different test values.
func TestPolicyIsIndexedByItsRarestHeaderValue(t *testing.T) {
	begins := func(name string, value int) Clause { return &Header{Name: name, Pattern: Prefix(fmt.Sprint(value))} }
	for _, c := range []struct {
		desc   string
		clause func(i int) Clause
		want   []string
	}{
		{
			"what is not shared", func(i int) Clause { return And{exactHeaderClause("a", 0), begins("b", i)} },
			[]string{"b from 0"},
		},
		{
			"… wherever it stands", func(i int) Clause { return And{begins("b", i), exactHeaderClause("a", 0)} },
			[]string{"b from 0"},
		},
		{
			"one shared key spoils a condition", func(i int) Clause {
				return And{Or{exactHeaderClause("a", -1), exactHeaderClause("a", i)}, begins("b", i)}
			}, []string{"b from 0"},
		},
		{
			"the cheaper test, if three share it",
			func(i int) Clause { return And{begins("b", i), exactHeaderClause("a", i/3)} }, []string{"a from 0"},
		},
		{
			"… but not if four do", func(i int) Clause { return And{exactHeaderClause("a", i/4), begins("b", i)} },
			[]string{"b from 0"},
		},
		{
			"the rarer of the same test",
			func(i int) Clause { return And{exactHeaderClause("a", i/2), exactHeaderClause("b", i)} },
			[]string{"b from 0"},
		},
		{
			"fewer keys", func(i int) Clause {
				return And{Or{exactHeaderClause("a", i/3), exactHeaderClause("c", i/3)}, exactHeaderClause("b", i/3)}
			}, []string{"b from 0"},
		},
		{
			"the first of equals",
			func(i int) Clause { return And{exactHeaderClause("a", i), exactHeaderClause("b", i)} },
			[]string{"a from 0"},
		},
		{
			"tables by their first policy", func(i int) Clause { return exactHeaderClause(string("dcba"[i/3]), i) },
			[]string{"d from 0", "c from 3", "b from 6", "a from 9"},
		},
	} {
		s := mustCompileSet(Allow, generatePolicies(12, c.clause)...)
		var got []string
		for _, table := range s.index.root.lookupTables {
			got = append(got, fmt.Sprint(s.attributes[table.attribute].name, " from ", table.earliest))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: index keys = %q, want %q", c.desc, got, c.want)
		}
	}
}

// TestIndexSplitsLargePolicyGroups covers indexed policies that all require the
// same attribute value. It verifies that up to six of them are evaluated one by
// one, and that a larger group is partitioned by another attribute.
func TestIndexSplitsLargePolicyGroups(t *testing.T) {
	tried := &FilterStateIs{"k", Contains("never")} // reads filter state on each evaluation
	for size, want := range map[int]int{6: 6, 7: 1} {
		// The first size policies share a=0. The remaining policies make each
		// value of b more frequent than that key.
		s := mustCompileSet(Allow, generatePolicies(size*10, func(i int) Clause {
			a := i
			if i < size {
				a = 0
			}
			return And{tried, exactHeaderClause("a", a), exactHeaderClause("b", i%size)}
		})...)
		r := &attributeLookupCounter{fakeHeaders: fakeHeaders{"a": {"0"}, "b": {"3"}}}
		s.Decide(&Request{HTTP: true, Headers: r, FilterState: r})
		if r.filterStateReads != want {
			t.Errorf("of a group of %d, %d are tried, want %d", size, r.filterStateReads, want)
		}
	}
}

// TestIndexSizeIsBounded verifies that an index has at most twice as many
// entries as its policies have clauses, however they share keys.
func TestIndexSizeIsBounded(t *testing.T) {
	const policies, headers, values = 500, 4, 3
	rnd := rand.New(rand.NewPCG(1, 2))
	x := mustCompileSet(Allow, generatePolicies(policies, func(int) Clause {
		var all And
		for h := range headers {
			var choice Or
			for _, value := range rnd.Perm(2 * values)[:values] {
				choice = append(choice, exactHeaderClause(fmt.Sprint(h), value))
			}
			all = append(all, choice)
		}
		return all
	})...).index
	entries, nodes := 0, map[*policyLookupTreeNode]bool{x.root: true}
	for _, g := range x.policyGroups {
		entries += len(g.positions)
		if g.childNode != nil {
			nodes[g.childNode] = true
		}
	}
	for n := range nodes {
		entries += len(n.scanned)
		for _, table := range n.lookupTables {
			entries += len(table.exact)
		}
	}
	if clauses := policies * headers * values; entries > 2*clauses || len(nodes) == 1 {
		t.Errorf("the index has %d entries in %d nodes, want several nodes and at most twice the %d clauses",
			entries, len(nodes), clauses)
	}
}

// TestMostFrequentAttributesAreIndexed verifies that the most frequently tested
// attributes are indexed if there are more than maxIndexedAttributes.
func TestMostFrequentAttributesAreIndexed(t *testing.T) {
	s := mustCompileSet(Allow, generatePolicies(maxIndexedAttributes+2, func(i int) Clause {
		return exactHeaderClause(fmt.Sprint(min(i, maxIndexedAttributes)), i)
	})...)
	if !slices.ContainsFunc(s.attributes, func(a indexedAttribute) bool {
		return a.name == fmt.Sprint(maxIndexedAttributes)
	}) {
		t.Error("the most frequent header is not indexed, want it indexed")
	}
}

// TestAttributesAreFetchedOnce verifies that one decision reads a filter state
// value only once, even if the policy index looks it up by exact match, by
// prefix and by suffix.
func TestAttributesAreFetchedOnce(t *testing.T) {
	s := mustCompileSet(Allow, generatePolicies(6, func(i int) Clause {
		return &FilterStateIs{"k", []func(string) Pattern{Exact, Prefix, Suffix}[i%3](fmt.Sprint(i))}
	})...)
	r := &attributeLookupCounter{fakeFilterState: fakeFilterState{"k": "other"}}
	s.Decide(&Request{FilterState: r})
	if r.filterStateReads != 1 {
		t.Errorf("Decide() read the filter state %d times, want 1", r.filterStateReads)
	}
}
