package gen

import (
	"strings"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/config/rbac/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	uritemplatev3 "github.com/envoyproxy/go-control-plane/envoy/extensions/path/match/uri_template/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
)

// valuesUsedInPolicies holds the values that the policies of a set match
// against.
type valuesUsedInPolicies struct {
	headers    map[string][]string // by lower-case name
	paths      []string            // from url_path and templates
	principals []string
	claims     map[string][]string // by the last key of the metadata path
}

// extractPolicyLiterals returns the constants in the policies of p. For a
// regular expression, it uses a string that is likely to match.
func (g Generator) extractPolicyLiterals(p *pair.ChainPolicies) *valuesUsedInPolicies {
	c := &valuesUsedInPolicies{headers: map[string][]string{}, claims: map[string][]string{}}
	for _, f := range p.Filters {
		for _, rules := range []*rbacv3.RBAC{f.Rules, f.ShadowRules} {
			walkMessage(rules.ProtoReflect(), func(m proto.Message) bool { return g.collectPolicyLiterals(c, m) })
		}
	}
	return c
}

// collectPolicyLiterals extracts example strings from the RBAC message m and
// adds them to c, for use in generated requests. It handles matchers for
// headers, paths, principals and claims. It is called for each message in a
// policy, and returns true if the caller should also visit the messages nested
// in m.
func (g Generator) collectPolicyLiterals(c *valuesUsedInPolicies, m proto.Message) bool {
	switch m := m.(type) {
	case *routev3.HeaderMatcher:
		name := strings.ToLower(m.GetName())
		c.headers[name] = append(c.headers[name], g.stringsInMatcher(m)...)
		return false
	case *matcherv3.PathMatcher:
		c.paths = append(c.paths, g.stringsInMatcher(m)...)
		return false
	case *uritemplatev3.UriTemplateMatchConfig:
		c.paths = append(c.paths, g.pathForTemplate(m.GetPathTemplate()))
		return false
	case *matcherv3.FilterStateMatcher:
		c.principals = append(c.principals, g.stringsInMatcher(m)...)
		return false
	case *matcherv3.MetadataMatcher:
		if n := len(m.GetPath()); n > 0 {
			key := m.GetPath()[n-1].GetKey()
			c.claims[key] = append(c.claims[key], g.stringsInMatcher(m.GetValue())...)
		}
		return false
	}
	return true
}

// stringsInMatcher returns the strings that the matcher m compares with, from
// all of its fields.
func (g Generator) stringsInMatcher(m proto.Message) []string {
	all := []string{}
	walkMessage(m.ProtoReflect(), func(m proto.Message) bool {
		switch m := m.(type) {
		case *matcherv3.RegexMatcher:
			all = append(all, g.sampleRegexMatch(m.GetRegex()))
			return false
		case *matcherv3.StringMatcher:
			for _, s := range []string{m.GetExact(), m.GetPrefix(), m.GetSuffix(), m.GetContains()} {
				if s != "" {
					all = append(all, s)
				}
			}
		case *routev3.HeaderMatcher:
			for _, s := range []string{
				m.GetExactMatch(), m.GetPrefixMatch(), m.GetSuffixMatch(), m.GetContainsMatch(),
			} {
				if s != "" {
					all = append(all, s)
				}
			}
		}
		return true
	})
	return all
}

// pathForTemplate returns a path that is likely to match template.
func (g Generator) pathForTemplate(template string) string {
	var b strings.Builder
	for i := 0; i < len(template); i++ {
		c := template[i]
		switch {
		case strings.HasPrefix(template[i:], "**"):
			b.WriteString(pickRandom(g, []string{"", "x", "x/y", "x/", "/"}))
			i++
		case c == '*':
			b.WriteString(pickRandom(g, []string{"x", "a.b~c", "%61", "a=b", "", "a:b@c"}))
		case c == '{':
			body, _, _ := strings.Cut(template[i+1:], "}")
			i += len(body) + 1
			if _, form, ok := strings.Cut(body, "="); ok {
				b.WriteString(g.pathForTemplate(form))
			} else {
				b.WriteString(pickRandom(g, []string{"v1", "1", ""}))
			}
		default:
			b.WriteByte(c)
		}
	}
	return b.String()
}

// walkMessage calls visit for m and, unless visit returns false, for the
// messages nested in m. It unpacks Any messages.
func walkMessage(m protoreflect.Message, visit func(proto.Message) bool) {
	if !m.IsValid() || !visit(m.Interface()) {
		return
	}
	any, ok := m.Interface().(interface {
		UnmarshalNew() (proto.Message, error)
	})
	if ok {
		if inner, err := any.UnmarshalNew(); err == nil {
			walkMessage(inner.ProtoReflect(), visit)
		}
		return
	}
	fields := m.Descriptor().Fields()
	for i := range fields.Len() { // fixed order keeps seeds reproducible
		field := fields.Get(i)
		if !m.Has(field) || field.Message() == nil {
			continue
		}
		v := m.Get(field)
		switch {
		case field.IsMap():
			for _, key := range sortedKeys(v.Map()) {
				walkMessage(v.Map().Get(key).Message(), visit)
			}
		case field.IsList():
			for k := range v.List().Len() {
				walkMessage(v.List().Get(k).Message(), visit)
			}
		default:
			walkMessage(v.Message(), visit)
		}
	}
}
