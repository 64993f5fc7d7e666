package route

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// Describe returns the conditions of m in readable form, such as "path /cart*"
// and `header x-user is "ann"`. A request must meet all of them. The result is
// empty if every request matches.
func (m *Match) Describe() []string {
	var all []string
	if path := m.DescribePath(); path != "*" && path != "/*" {
		all = append(all, "path "+path)
	}
	for i := range m.Headers {
		all = append(all, m.Headers[i].describe())
	}
	for _, q := range m.Query {
		if q.valueMatcher == nil {
			all = append(all, "query "+q.Name+" is present")
		} else {
			all = append(all, "query "+q.Name+" "+q.valueMatcher.describe(q.Name, false))
		}
	}
	for i := range m.Cookies {
		c := &m.Cookies[i]
		all = append(all, "cookie "+c.Name+" "+c.valueMatcher.describe(c.Name, c.Invert))
	}
	for _, d := range m.Metadata {
		all = append(all, "a condition on metadata "+d.Namespace+" "+strings.Join(d.Path, "."))
	}
	if m.GRPC {
		all = append(all, "gRPC")
	}
	if f := m.Fraction; f != nil {
		all = append(all, fmt.Sprintf("%d of %d requests", f.Numerator, f.Denominator))
	}
	if m.CertPresented != nil || m.CertValidated != nil {
		all = append(all, "a condition on the client certificate")
	}
	return all
}

func (m *HeaderMatch) describe() string {
	name, isPseudo := strings.CutPrefix(m.Name, ":")
	if !isPseudo {
		name = "header " + name
	}
	switch {
	case m.presentMatch != nil && *m.presentMatch != m.Invert:
		return name + " is present"
	case m.presentMatch != nil:
		return name + " is absent"
	case m.intRange != nil:
		return fmt.Sprintf("%s %s in [%d, %d)", name, verb("is", "is not", m.Invert), m.intRange.GetStart(),
			m.intRange.GetEnd())
	}
	return name + " " + m.valueMatcher.describe(m.Name, m.Invert)
}

// describe describes the condition on the named header, parameter or cookie.
func (m *stringMatcher) describe(name string, invert bool) string {
	pattern := m.String()
	if redact.IsCredentialName(name) {
		pattern = redact.Placeholder
	}
	if strings.HasPrefix(pattern, `"`) {
		return verb("is ", "is not ", invert) + pattern
	}
	return verb("matches ", "does not match ", invert) + pattern
}

func verb(plain, negated string, invert bool) string {
	if invert {
		return negated
	}
	return plain
}
