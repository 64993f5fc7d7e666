package reasontext_test

import (
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestExplainOmitsValues(t *testing.T) {
	request := &authz.Request{
		HTTP:      true,
		Method:    "GET",
		Path:      "/a;id=SECRET/b?key=SECRET",
		Authority: "shop",
		Headers:   fakeHeaders{"x-a": "SECRET", "x-empty": "", "content-type": "text/css"},
	}
	is := func(name, value string) authz.Clause { return &authz.Header{Name: name, Pattern: authz.Exact(value)} }
	not := func(c authz.Clause) authz.Clause { return &authz.Not{Clause: c} }
	present := &authz.Header{Name: "x-a", Test: authz.HeaderPresent, Present: true}
	inverted := &authz.Header{Name: "x-a", Pattern: authz.Exact("SECRET"), Invert: true}
	for _, c := range []struct {
		action authz.Action
		clause authz.Clause
		want   string
	}{
		{authz.Allow, is("x-b", "SECRET"), "header x-b is missing"},
		{authz.Allow, is("x-empty", "SECRET"), "header x-empty is empty"},
		{authz.Allow, authz.Or{is("x-a", "SECRET1"), is("x-a", "SECRET2")}, "header x-a is different from the rule's value"},
		{authz.Allow, not(is("x-a", "SECRET")), "header x-a matches a value that the rule excludes"},
		{authz.Allow, inverted, "header x-a matches a value that the rule excludes"},
		{authz.Allow, not(present), "header x-a is present"},
		{authz.Deny, present, "header x-a is present"},
		{authz.Deny, is("x-a", "SECRET"), "header x-a matches the rule's value"},
		{authz.Deny, not(is("x-a", "SECRET1")), "header x-a is different from the rule's value"},
		{authz.Deny, not(is("x-b", "SECRET")), "header x-b is missing"},
		{authz.Allow, is(":path", "/?SECRET"), "header :path is different from the rule's value"},
		{authz.Allow, is("content-type", "text/html"), `header content-type is "text/css", expected "text/html"`},
		{authz.Allow, &authz.FilterStateIs{Key: "key", Pattern: authz.Exact("SECRET")}, "filter state key is missing"},
		{
			authz.Allow,
			&authz.MetadataIs{Filter: "f", Path: []string{"k"}, Value: &authz.ValueString{Pattern: authz.Exact("SECRET")}},
			"metadata of f k is missing",
		},
		{
			authz.Allow,
			authz.Or{pathClause(authz.Exact("/a;id=SECRET1")), pathClause(authz.Prefix("/c?key=SECRET"))},
			`path is "/a;(redacted)/b", expected "/a;(redacted)" or "/c?(redacted)*"`,
		},
	} {
		set, err := authz.Compile(c.action, []authz.Policy{newPolicy("p", 0, c.clause)})
		testutil.NoError(t, err)
		why := set.Why(request, 100)
		if got := reasontext.Explain(why); !strings.HasSuffix(got, ": "+c.want) {
			t.Errorf("Explain() = %s\nwant it to end with %s", got, c.want)
		}
		if got := reasontext.ExplainWithValues(why); !strings.Contains(got, "SECRET") && !strings.Contains(got, "css") {
			t.Errorf("ExplainWithValues() = %s, want the values", got)
		}
	}
}
