package lint

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
)

// This file decides whether an overlap is evident: a reader can see it by comparing
// two values at a time. That is no proof. For example, one issuer can look like a
// prefix of another.
//
// It only sets the severity of what the prover confirms. An evident overlap fails
// the check. Any other is a note, because a rule that only a solver finds redundant
// may still help a reader.

func valuesOf(r *dnf.ExpandedRule, t *dnf.Constraint) valueList {
	return valueList{t, r.Policy().Namespace, t.Values}
}

func exclusionsOf(r *dnf.ExpandedRule, t *dnf.Constraint) valueList {
	return valueList{t, r.Policy().Namespace, t.NotValues}
}

// ruleLooksCovered reports whether each field of wide evidently follows from a
// field of narrow.
func (c *prover) ruleLooksCovered(narrow, wide *dnf.ExpandedRule) bool {
	hasField := func(a dnf.RequestAttribute, f func(*dnf.Constraint) bool) bool {
		for i := range narrow.Constraints {
			if own := &narrow.Constraints[i]; own.Attribute == a && f(own) {
				return true
			}
		}
		return false
	}
	for i := range wide.Constraints {
		t := &wide.Constraints[i]
		isWithinValues := func(own *dnf.Constraint) bool {
			values := valuesOf(narrow, own)
			return len(own.Values) > 0 && allMatch(own.Values, func(v string) bool {
				return c.looksCovered(values.only(v), valuesOf(wide, t)) ||
					identityLooksCovered(values, v, valuesOf(wide, t))
			})
		}
		if len(t.Values) > 0 && !hasField(t.Attribute, isWithinValues) {
			return false
		}
		for _, v := range t.NotValues {
			excluded := exclusionsOf(wide, t).only(v)
			avoidsExclusion := func(own *dnf.Constraint) bool {
				if c.textLooksCovered(excluded, exclusionsOf(narrow, own)) {
					return true
				}
				isRestricted := len(own.Values) > 0 && isSingleValuedAttribute(t.Attribute)
				return isRestricted && c.looksDisjoint(valuesOf(narrow, own), excluded)
			}
			if !hasField(t.Attribute, avoidsExclusion) {
				return false
			}
		}
	}
	return true
}

// looksCovered reports whether each value of narrow is evidently within a value of
// wide.
func (c *prover) looksCovered(narrow, wide valueList) bool {
	if areSameField(narrow, wide) {
		return c.textLooksCovered(narrow, wide)
	}
	return narrow.isLiteral() && allMatch(narrow.values, func(v string) bool {
		return slices.ContainsFunc(wide.values, func(w string) bool {
			return c.valuesCover(wide.only(w), narrow.only(v))
		})
	})
}

// looksDisjoint reports whether each value of a evidently differs from each value
// of b. If the fields differ, a must be literal.
func (c *prover) looksDisjoint(a, b valueList) bool {
	if areSameField(a, b) {
		return allMatch(c.expand(a), func(v string) bool {
			return allMatch(c.expand(b), func(w string) bool { return patternsDisjoint(a.field.Attribute, v, w) })
		})
	}
	return a.isLiteral() && c.valuesAreDisjoint(a, b)
}

// textLooksCovered is like looksCovered, but returns false if the fields differ.
func (c *prover) textLooksCovered(narrow, wide valueList) bool {
	if !areSameField(narrow, wide) {
		return false
	}
	patterns := c.expand(wide)
	return allMatch(c.expand(narrow), func(v string) bool {
		return slices.ContainsFunc(patterns, func(w string) bool { return patternSubsumes(wide.field.Attribute, w, v) })
	})
}

// identityLooksCovered reports whether wide lists any principal, or the namespace
// that v names. v is one of the values of narrow.
func identityLooksCovered(narrow valueList, v string, wide valueList) bool {
	switch canonicalFieldName(wide.field) {
	case "principals":
		return slices.Contains(wide.values, "*")
	case "namespaces":
		return slices.ContainsFunc(wide.values, func(namespace string) bool {
			switch canonicalFieldName(narrow.field) {
			case "principals":
				return !strings.HasPrefix(v, "*") && !strings.Contains(namespace, "*") &&
					strings.Contains(v, "/ns/"+namespace+"/")
			case "serviceAccounts":
				return namespace == serviceAccountNamespace(v, narrow.namespace)
			}
			return false
		})
	}
	return false
}

// isLiteral reports whether each value of v names one client, user or method.
func (v valueList) isLiteral() bool {
	name := canonicalFieldName(v.field)
	return allMatch(v.values, func(value string) bool {
		if strings.ContainsAny(value, "*{") {
			return false
		}
		return name == "principals" || name == "methods" || (name == "requestPrincipals" && strings.Contains(value, "/"))
	})
}

// areSameField reports whether the values of a and b, which restrict the same
// attribute, can be compared as strings. For example, two paths fields can, but
// principals and namespaces cannot.
func areSameField(a, b valueList) bool {
	switch a.field.Attribute.Kind {
	case dnf.Source, dnf.Token:
		name := canonicalFieldName(a.field)
		return name == canonicalFieldName(b.field) && (name != "serviceAccounts" || a.namespace == b.namespace)
	case dnf.Path, dnf.Method, dnf.Host:
		// Unlike paths, request.headers[:path] includes the query string.
		return a.field.Name == b.field.Name
	}
	return true
}

// expand returns the values of v as istiod expands them. A principal is repeated
// for each trust domain of the mesh, and a service account gets its namespace.
func (c *prover) expand(v valueList) []string {
	var out []string
	switch canonicalFieldName(v.field) {
	case "principals":
		for _, principal := range v.values {
			out = append(out, c.expandTrustDomains(principal)...)
		}
	case "serviceAccounts":
		for _, account := range v.values {
			if !strings.Contains(account, "/") {
				account = v.namespace + "/" + account
			}
			out = append(out, account)
		}
	default:
		return v.values
	}
	return out
}

// expandTrustDomains returns one copy of the principal v for each trust domain
// of the mesh, with the trust domain replaced. Like istiod, it expands only
// principals of the form domain/ns/namespace/sa/account, where the domain is
// cluster.local or one of the mesh's. Other values are returned unchanged.
func (c *prover) expandTrustDomains(v string) []string {
	domain, rest, _ := strings.Cut(v, "/")
	if strings.Count(v, "/") != 4 || strings.Contains(domain, "*") ||
		(domain != "cluster.local" && !slices.Contains(c.target.TrustDomains, domain)) {
		return []string{v}
	}
	var out []string
	for _, d := range c.target.TrustDomains {
		out = append(out, d+"/"+rest)
	}
	if len(out) == 0 {
		return []string{v}
	}
	return out
}

// patternSubsumes reports whether the pattern a appears to match every value of
// the attribute d that the pattern b matches.
func patternSubsumes(d dnf.RequestAttribute, a, b string) bool {
	switch d.Kind {
	case dnf.SourceIP, dnf.RemoteIP, dnf.DestinationIP:
		p, q, ok := parseCIDRPair(a, b)
		return ok && p.Bits() <= q.Bits() && p.Contains(q.Addr())
	case dnf.Port:
		return a == b
	case dnf.Host:
		a = strings.ToLower(a)
		b = strings.ToLower(b)
	case dnf.Source, dnf.Token:
		// Inner wildcard, as in namespaces.
		if strings.Count(a, "*") == 1 && strings.Contains(strings.Trim(a, "*"), "*") {
			return a == b
		}
	}
	switch {
	case a == b:
		return true
	case strings.Contains(a, "{*}") || strings.Contains(a, "{**}"):
		return templateMatches(a, b)
	case b == "" || strings.Contains(b, "{*}") || strings.Contains(b, "{**}"):
		head := b[:max(strings.IndexByte(b, '{'), 0)]
		return a == "*" ||
			(strings.HasSuffix(a, "*") && !strings.HasPrefix(a, "*") && strings.HasPrefix(head, a[:len(a)-1]))
	case a == "*":
		return true
	case strings.HasPrefix(a, "*"):
		if b == "*" || (strings.HasSuffix(b, "*") && !strings.HasPrefix(b, "*")) {
			return false
		}
		return strings.HasSuffix(strings.TrimPrefix(b, "*"), a[1:])
	case strings.HasSuffix(a, "*"):
		return !strings.HasPrefix(b, "*") && strings.HasPrefix(strings.TrimSuffix(b, "*"), a[:len(a)-1])
	}
	return false
}

// templateMatches reports whether a path template matches path. It returns
// false if path contains wildcards.
func templateMatches(template, path string) bool {
	if strings.ContainsAny(path, "*{") {
		return false
	}
	t, err := authz.ParseTemplate(strings.NewReplacer("{*}", "*", "{**}", "**").Replace(template))
	return err == nil && t.Match(path)
}

// patternsDisjoint reports whether no value of the attribute d appears to match
// both of the patterns a and b.
func patternsDisjoint(d dnf.RequestAttribute, a, b string) bool {
	switch d.Kind {
	case dnf.SourceIP, dnf.RemoteIP, dnf.DestinationIP:
		p, q, ok := parseCIDRPair(a, b)
		return ok && !p.Overlaps(q)
	case dnf.Host:
		a = strings.ToLower(a)
		b = strings.ToLower(b)
	}
	wild := func(s string) bool { return strings.ContainsAny(s, "*{") }
	switch {
	case !wild(a) && !wild(b):
		return a != b
	case strings.ContainsAny(a+b, "{"):
		return false
	case !wild(b):
		return !patternSubsumes(d, a, b)
	case !wild(a):
		return !patternSubsumes(d, b, a)
	case strings.HasSuffix(a, "*") && strings.HasSuffix(b, "*"):
		x, y := strings.TrimSuffix(a, "*"), strings.TrimSuffix(b, "*")
		return !wild(x+y) && !strings.HasPrefix(x, y) && !strings.HasPrefix(y, x)
	}
	return false
}
