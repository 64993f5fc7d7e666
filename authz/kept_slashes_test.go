package authz

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/shared/readingcache"
)

func TestKeptSlashSatisfiesOnlyItsWildcard(t *testing.T) {
	allow := func(value string) Policy {
		return Policy{"ALLOW " + value, []Clause{pathClause(value)}, nil}
	}
	deny := func(value string) Policy {
		return Policy{"DENY " + value, []Clause{pathClause(value)}, nil}
	}
	denyAllBut := func(value string) Policy {
		return Policy{"DENY all but " + value, []Clause{&Not{pathClause(value)}}, nil}
	}
	for _, c := range []struct {
		policy          Policy
		path            string
		byDefault, kept bool // whether the request is allowed
	}{
		{allow("/projects/{*}"), "/projects/team%2Fshop", false, true},
		{allow("/projects/{*}"), "/projects/team%2fshop;v=1", false, true},
		{allow("/projects/{*}"), "/projects/%2F", false, true},
		{allow("/projects/{*}"), "/projects/team%252Fshop", true, true},
		{allow("/projects/{*}/cart;v=1"), "/projects/team%2Fshop/cart;v=1", false, true},
		{allow("/projects/team%2Fshop/{*}"), "/projects/team%2Fshop/7", true, true},
		{denyAllBut("/projects/{*}"), "/projects/team%2Fshop", false, true},

		{allow("/projects/{*}"), "/projects/7/secrets", false, false},
		{allow("/projects/{*}"), "/projects/;a%2Fb", false, false},
		{allow("/projects/{*}/cart;v=1"), "/projects/;a%2Fb/cart;v=1", false, false},
		{allow("/projects/{*}"), "/projects/..%2Fadmin", false, false},
		{allow("/projects/{*}"), "/projects/%252e%252e%252fadmin", false, false},
		{allow("/files/*"), "/files/..%2Fadmin", false, false},
		{allow("*.css"), "/a%2Fb;.css", false, false},
		{allow("*.css"), "/admin;%2F.css", false, false},
		{deny("/projects/{*}/secrets"), "/projects/7%2Fsecrets", false, false},
		{deny("/projects/{*}/secrets"), "/projects/team%2Fshop/secrets", false, false},
	} {
		action := Allow
		if c.policy.Name[0] == 'D' {
			action = Deny
		}
		for _, fillers := range []int{0, 20} {
			set := setWithFillers(action, fillers, c.policy.Permissions...)
			r := readingRequest("cart", c.path)
			r.ReadingCache = &readingcache.Cache{}
			byDefault := set.Decide(r).Allowed
			r.KeepEscapedSlashes = true
			if kept := set.Decide(r).Allowed; byDefault != c.byDefault || kept != c.kept {
				t.Errorf("%s: %s is allowed: %t by default and %t with kept slashes, want %t and %t",
					c.policy.Name, c.path, byDefault, kept, c.byDefault, c.kept)
			}
		}
	}
}

func TestKeptSlashStillNeedsGrantForSplitSegment(t *testing.T) {
	r := readingRequest("cart", "/appa%2Fb")
	r.KeepEscapedSlashes = true
	r.Rewrite = PrefixRewrite{Prefix: "/app", Replacement: "/"}
	checkReading(t, Allow, pathClauses("/{*}"), r, &Reading{Path: "/app/a%2Fb", Cause: CauseRewrite})
	checkReading(t, Allow, pathClauses("/{*} /app/{*}"), r, nil)
}
