// Package policygen generates small sets of AuthorizationPolicies and edits of them,
// and decides requests from Istio's reference. It shares no code with the product,
// so tests can use it as a judge by brute force.
package policygen

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// A Request has the attributes that the generated policies test.
type Request struct {
	Principal, Method, Path string
	Groups                  []string // a claim
}

// A Policy is an ALLOW or DENY policy in the namespace shop.
type Policy struct {
	Target string // a field of the spec, such as "selector: {}"
	Deny   bool
	rules  [][]condition
}

type condition struct {
	field   string
	negated bool
	values  []pattern
}

type pattern struct {
	text    string
	matches map[string]bool // caches the results of re
	re      *regexp.Regexp
}

// A Generator makes policies for the given targets.
type Generator struct {
	*rand.Rand
	Targets []string
}

func (g Generator) pattern(field string) pattern {
	all := strings.Fields(map[string]string{
		"paths":      "/a /a/b /a/* /b/* /a/b/* */b */a/b /{*}/b /a/{*}/b /{*}/b/{**} /a/{**} /{**}/a *",
		"methods":    "GET POST P* *",
		"namespaces": "web ops w*",
		"principals": "cluster.local/ns/web/sa/front cluster.local/ns/ops/* */sa/front",
		"groups":     "staff temp te*",
	}[field])
	text := all[g.IntN(len(all))]
	const segment = `-\w.~%!$&'()*+,;:@=`
	expr := strings.NewReplacer("{**}", "["+segment+"/]*", "{*}", "["+segment+"]+", "*", ".*", ".", `\.`).Replace(text)
	if field == "namespaces" {
		expr = ".*/ns/" + expr + "/.*"
	}
	return pattern{text, map[string]bool{}, regexp.MustCompile("^" + expr + "$")}
}

func (g Generator) rule() (rule []condition) {
	fields := []string{"paths", "groups", "methods", "namespaces", "principals"}
	for i, field := range fields {
		if g.IntN(2+i) == 0 || (rule == nil && i == 1) {
			c := condition{field: field, negated: g.IntN(5) == 0}
			for range 1 + g.IntN(2) {
				c.values = append(c.values, g.pattern(field))
			}
			rule = append(rule, c)
		}
	}
	return rule
}

// Policies returns two to four policies.
func (g Generator) Policies() (all []Policy) {
	for range 2 + g.IntN(3) {
		p := Policy{Target: g.Targets[g.IntN(len(g.Targets))], Deny: g.IntN(3) == 0}
		for range 1 + g.IntN(3) {
			p.rules = append(p.rules, g.rule())
		}
		all = append(all, p)
	}
	return all
}

// Edit returns a copy of all with one small edit, which may be harmless.
func (g Generator) Edit(all []Policy) []Policy {
	all = slices.Clone(all)
	i := g.IntN(len(all))
	p := &all[i]
	p.rules = slices.Clone(p.rules)
	j := g.IntN(len(p.rules))
	rule := slices.Clone(p.rules[j])
	p.rules[j] = rule
	k := g.IntN(len(rule))
	c := &rule[k]
	switch g.IntN(9) {
	case 0:
		return slices.Delete(all, i, i+1)
	case 1:
		p.Deny = !p.Deny
	case 2:
		p.Target = g.Targets[g.IntN(len(g.Targets))]
	case 3:
		p.rules = append(p.rules, g.rule())
	case 4:
		p.rules[j] = slices.Delete(rule, k, k+1)
	case 5:
		c.negated = !c.negated
	case 6: // split the rule
		p.rules = append(p.rules, slices.Clone(rule))
		p.rules[len(p.rules)-1][k].values = c.values[len(c.values)-1:]
		c.values = c.values[:1]
	default:
		c.values = append([]pattern{g.pattern(c.field)}, c.values[g.IntN(2):]...)
	}
	return all
}

// YAML returns the manifests of all.
func YAML(all []Policy) string {
	var b strings.Builder
	for i, p := range all {
		fmt.Fprintf(&b, "---\napiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p%d, namespace: shop}\n", i)
		fmt.Fprintf(&b, "spec:\n  %s\n  action: %s\n  rules:\n", p.Target, map[bool]string{false: "ALLOW", true: "DENY"}[p.Deny])
		for _, rule := range p.rules {
			var sections [3]string
			for _, c := range rule {
				section := map[string]int{"paths": 1, "methods": 1, "groups": 2}[c.field]
				name := strings.Replace(c.field, "groups", "values", 1)
				if c.negated {
					name = "not" + strings.ToUpper(name[:1]) + name[1:]
				}
				sections[section] += name + ": ["
				for _, v := range c.values {
					sections[section] += fmt.Sprintf("%q, ", v.text)
				}
				sections[section] += "], "
			}
			b.WriteString("  - {")
			for i, format := range []string{
				"from: [{source: {%s}}], ", "to: [{operation: {%s}}], ", "when: [{key: 'request.auth.claims[groups]', %s}]",
			} {
				if sections[i] != "" {
					fmt.Fprintf(&b, format, sections[i])
				}
			}
			b.WriteString("}\n")
		}
	}
	return b.String()
}

// Requests returns all combinations of the values that the policies are made of.
func Requests() (all []Request) {
	paths := []string{""}
	for i := 0; len(paths[i]) < len("/a/b/c"); i++ {
		paths = append(paths, paths[i]+"/a", paths[i]+"/b", paths[i]+"/c")
	}
	for _, path := range append(paths[1:], "/", "/a/", "/a/b/", "/a/[", "/a/b/a/b") {
		for _, method := range []string{"GET", "POST", "PUT", "HEAD"} {
			for _, client := range []string{"web/sa/front", "web/sa/c", "ops/sa/front", "ops/sa/c", "w/sa/c", "c/sa/c"} {
				for _, groups := range [][]string{nil, {"staff"}, {"temp"}, {"te"}, {"staff", "temp"}, {"te", "staff"}} {
					all = append(all, Request{"cluster.local/ns/" + client, method, path, groups})
				}
			}
		}
	}
	return all
}

// Allows reports whether a proxy that has the policies of the given targets allows r.
func Allows(all []Policy, r *Request, targets ...string) bool {
	hasAllow, allowed := false, false
	for _, p := range all {
		if !slices.Contains(targets, p.Target) {
			continue
		}
		matches := slices.ContainsFunc(p.rules, func(rule []condition) bool {
			return !slices.ContainsFunc(rule, func(c condition) bool { return c.lists(r) == c.negated })
		})
		if p.Deny && matches {
			return false
		}
		hasAllow = hasAllow || !p.Deny
		allowed = allowed || matches
	}
	return allowed || !hasAllow
}

func (c *condition) lists(r *Request) bool {
	texts := []string{r.Principal}
	switch c.field {
	case "paths":
		texts[0] = r.Path
	case "methods":
		texts[0] = r.Method
	case "groups":
		texts = r.Groups
	}
	for _, text := range texts {
		for _, v := range c.values {
			matches, known := v.matches[text]
			if !known {
				matches = v.re.MatchString(text)
				v.matches[text] = matches
			}
			if matches {
				return true
			}
		}
	}
	return false
}
