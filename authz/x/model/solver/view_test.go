package solver

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
)

// The solver must find a path for each way in which two patterns can match it after
// some rewrites, and no other.
func TestPrefixRewritesAgreeWithBruteForce(t *testing.T) {
	patterns := []authz.Pattern{
		authz.Exact("/"), authz.Exact("/b/a"), authz.Prefix("/b"), authz.Prefix("/c"), authz.Suffix("b/a"),
		must(authz.Regex(`/b(a|/b|bb)?`)),
	}
	for _, rewrites := range [][]PrefixRewrite{
		{{"/a", "/b"}}, {{"/a", ""}}, {{"/a/", "/"}}, {{"/", "/b/"}}, {{"/a", "/b"}, {"/b/", "/"}},
	} {
		s := New(Options{})
		var v View
		for _, r := range rewrites {
			v.RewritePrefix(r)
		}
		matches := func(p *authz.Pattern, path string) bool {
			for _, r := range rewrites {
				if !strings.HasPrefix(path, r.Old) {
					return false
				}
				path = strings.Replace(path, r.Old, r.New, 1)
				if path == "" {
					path = "/"
				}
			}
			return p.Match(path)
		}
		paths := words(5, "/", "a", "b", "c")
		for _, a := range patterns {
			for _, b := range patterns {
				for _, wantsB := range []bool{false, true} {
					fits := func(path string) bool { return matches(&a, path) && matches(&b, path) == wantsB }
					q, ok := s.Solve(s.Matches(v, Path, &a), constant(wantsB)*s.Matches(v, Path, &b))
					if ok && !fits(q.Path) {
						t.Errorf("%q: %s does not fit %v and %v (%t)", rewrites, q.Path, a, b, wantsB)
					}
					for _, path := range paths {
						if !ok && fits("/"+path) {
							t.Fatalf("%q: the solver missed /%s for %v and %v (%t)", rewrites, path, a, b, wantsB)
						}
					}
				}
			}
		}
		if s.Err() != nil {
			t.Errorf("%q: %v", rewrites, s.Err())
		}
	}
}

// Two views may disagree about a request unless they have undergone the same changes.
func TestRewrittenValuesAreIndependent(t *testing.T) {
	s := New(Options{})
	steps := map[rune]func(*View){
		'r': func(v *View) { v.Rewrite(Path, "r") },
		's': func(v *View) { v.Rewrite(Path, "s") },
		'f': func(v *View) { v.Fix(Path, "/a") },
		'g': func(v *View) { v.Fix(Path, "/b") },
		'p': func(v *View) { v.RewritePrefix(PrefixRewrite{"/p", "/a"}) },
		'h': func(v *View) { v.Rewrite(Host, "h") },
		'i': func(v *View) { v.Fix(Host, "i") },
	}
	isA := func(history string) Formula {
		var v View
		for _, step := range history {
			steps[step](&v)
		}
		return s.Matches(v, Path, new(authz.Exact("/a")))
	}
	for histories, want := range map[[2]string]bool{
		{"", "r"}: true, {"r", "s"}: true, {"r", "rr"}: true, {"f", "g"}: true, {"f", "fr"}: true,
		{"fr", "gr"}: true, {"pr", "r"}: true, {"p", ""}: true,
		{"r", "r"}: false, {"", "h"}: false, {"p", "ph"}: false, {"p", "pi"}: false, {"f", "pf"}: false, {"f", "fh"}: false,
	} {
		if _, got := s.Solve(isA(histories[0]), -isA(histories[1])); got != want {
			t.Errorf("%q: the views may disagree = %t, want %t", histories, got, want)
		}
	}
	if _, ok := s.Solve(isA("pr"), -s.Matches(View{}, Path, new(authz.Prefix("/p")))); !ok {
		t.Error("an opaque rewrite cannot produce /a after a replaced prefix, want any result")
	}

	var original View
	original.Fix(Path, "/a")
	copied := original
	copied.Rewrite(Path, "r")
	if original.Fixed[Path] != "/a" || len(original.Rewritten) > 0 {
		t.Errorf("Rewrite changed the original view to %+v", original)
	}
}

// An attribute that a proxy cannot know matches a DENY rule but no ALLOW rule, even if
// it is negated. An attribute that is absent matches neither.
func TestViewHidesAttributes(t *testing.T) {
	fixed := func(a Attribute, value string) View { return View{Fixed: map[Attribute]string{a: value}} }
	port := &authz.DestinationPort{From: 80, To: 81}
	source := &authz.IP{Of: authz.SourceIP, Range: netip.MustParsePrefix("10.0.0.0/8")}
	peer := &authz.FilterStateIs{Key: authz.PeerPrincipal, Pattern: authz.Prefix("")}
	claim := &authz.MetadataIs{
		Filter: "envoy.filters.http.jwt_authn",
		Path:   []string{"payload", "sub"},
		Value:  &authz.ValueString{Pattern: authz.Prefix("")},
	}
	for name, test := range map[string]struct {
		view        View
		clause      authz.Clause
		allow, deny Formula
	}{
		"same port":            {fixed(Port, "80"), port, True, True},
		"other port":           {fixed(Port, "81"), port, False, False},
		"unknown port":         {fixed(Port, ""), port, False, True},
		"negated unknown port": {fixed(Port, ""), &authz.Not{Clause: port}, False, True},
		"unknown address":      {fixed(SourceIP, ""), source, False, True},
		"no identity":          {fixed(Identity, ""), peer, False, False},
		"path of a connection": {View{TCP: true}, &authz.Path{Pattern: authz.Prefix("/")}, False, False},
		"claim of a TCP proxy": {View{TCP: true}, claim, False, False},
		"removed token":        {View{TokenRemoved: []Formula{True}}, claim, False, False},
	} {
		s := New(Options{})
		allow := s.AnyRule(setOf(authz.Allow, test.clause), test.view)
		deny := s.AnyRule(setOf(authz.Deny, test.clause), test.view)
		if allow != test.allow || deny != test.deny {
			t.Errorf("%s: ALLOW and DENY have the conditions %d and %d, want %d and %d", name, allow, deny, test.allow, test.deny)
		}
	}
}
