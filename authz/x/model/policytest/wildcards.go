package policytest

import (
	"fmt"
	"slices"
	"strings"
)

// WildcardWarnings returns a warning for each entry of a table that has a * in a
// request field. A case sends one request, so "GET /admin/*" passes without
// testing the paths that its author probably meant. The warnings name the fields
// but not their values, which may be credentials.
func WildcardWarnings(cases []Case) []string {
	var warnings []string
	seen := map[string]bool{}
	for i := range cases {
		c := &cases[i]
		for _, field := range c.fieldsWithAsterisk() {
			warning := fmt.Sprintf("%s: * in %s is literal, so the case tests only that exact value; "+
				"list real values, or prove the statement with \"waypoint authz diff\"", c.Location(), field)
			if !seen[warning] {
				seen[warning] = true
				warnings = append(warnings, warning)
			}
		}
	}
	return warnings
}

// fieldsWithAsterisk returns the request fields of c that contain a *. Ports and
// addresses cannot, because [Parse] rejects them.
func (c *Case) fieldsWithAsterisk() []string {
	q := &c.Query
	var fields []string
	check := func(field string, value any) {
		// Printing a value reaches the keys and strings in nested objects and lists.
		if strings.Contains(fmt.Sprint(value), "*") && !slices.Contains(fields, field) {
			fields = append(fields, field)
		}
	}
	check("for", c.TargetName)
	check("source", q.ClientIdentity)
	check("method", q.Method)
	check("path", q.Path)
	check("host", q.Host)
	check("scheme", q.Scheme)
	check("sni", q.ServerName)
	check("jwt", q.Claims)
	check("metadata", q.Metadata)
	for _, h := range q.Headers {
		check(fmt.Sprintf("the header %q", h.Name), h.Name+h.Value)
	}
	return fields
}
