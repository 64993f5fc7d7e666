package mesh

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// rewritingRules returns rules with each kind of match and of rewrite.
func rewritingRules() (all []*Rule) {
	for _, match := range []StringMatch{
		{Prefix: "/"}, {Prefix: "/a"}, {Prefix: "/a/"}, {Prefix: "/a/b/"}, {Exact: "/a/b"},
		{Prefix: "/a", segments: true}, {Prefix: "/a/b", segments: true}, {Prefix: "/A/", ignoreCase: true},
	} {
		for _, rewrite := range []Rewrite{{Prefix: "/"}, {Prefix: "/b"}, {Prefix: "/b/"}, {Prefix: "/a"}, {Path: "/b"}} {
			all = append(all, &Rule{Match: Match{Path: match}, Rewrite: rewrite})
		}
	}
	return all
}

var rewrittenPaths = []string{"/", "/a", "/a/", "/ab", "/a..", "/a/b", "/a/b/", "/a/b/a", "/a//b", "/a/bb", "/b/a"}

// Wherever the solver models a rewrite, it must agree with Apply and normalization.
func TestModeledRewritesAgreeWithApply(t *testing.T) {
	patterns := []authz.Pattern{authz.Exact("/"), authz.Exact("/b"), authz.Prefix("/b/"), authz.Prefix("/a"), authz.Suffix("/b")}
	s := solver.New(solver.Options{Paths: pathnorm.Base})
	for _, r := range rewritingRules() {
		for _, path := range rewrittenPaths {
			q := query.Query{Path: path}
			if !r.Matches(&q) || r.PathRewrite().Opaque != "" {
				continue
			}
			received, _, _ := pathnorm.Normalize(r.Apply(q).Path, pathnorm.Base)
			// No path has a "#". The alternative makes the solver intersect automata.
			only, err := authz.Regex(regexp.QuoteMeta(path) + "|#")
			testutil.NoError(t, err)
			isPath := s.Matches(solver.View{}, solver.Path, &only)
			for _, p := range patterns {
				matches := s.Matches(r.ApplyToView(solver.View{}), solver.Path, &p)
				_, canMatch := s.Solve(matches, isPath)
				_, canMiss := s.Solve(-matches, isPath)
				if want := p.Match(received); canMatch != want || canMiss == want || s.Err() != nil {
					t.Fatalf("%s turns %s into %s, but for %s the solver finds a match: %t, and a miss: %t (%v)",
						r.Key(), path, received, p.Regexp(), canMatch, canMiss, s.Err())
				}
			}
		}
	}
}

func TestEqualPathRewritesHaveEqualResults(t *testing.T) {
	results := map[string]string{}
	for _, r := range rewritingRules() {
		for _, path := range rewrittenPaths {
			q := query.Query{Path: path}
			if !r.Matches(&q) {
				continue
			}
			key, got := fmt.Sprintf("%q on %s", r.PathRewrite(), path), r.Apply(q).Path
			if want, ok := results[key]; ok && got != want {
				t.Errorf("%s gives both %s and %s", key, got, want)
			}
			results[key] = got
		}
	}
}
