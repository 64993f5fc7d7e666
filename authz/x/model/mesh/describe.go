package mesh

import (
	"cmp"
	"fmt"
	"strings"
)

// describe returns m with * after a prefix, or ~ before a regular expression.
func (m *StringMatch) describe() string {
	if m.Regex != "" {
		return "~" + m.Regex
	}
	return cmp.Or(m.Exact, m.Prefix+"*")
}

// Describe returns the conditions of m for a report, such as "GET /api* x-env=test".
func (m *Match) Describe() string {
	var parts []string
	for _, s := range []StringMatch{m.Method, m.Host} {
		if !s.isZero() {
			parts = append(parts, s.describe())
		}
	}
	parts = append(parts, m.Path.describe())
	for _, p := range m.Params {
		parts = append(parts, "?"+p.Name+"="+p.describe())
	}
	for _, h := range m.Headers {
		if h.Negated {
			h.Name += "!"
		}
		parts = append(parts, h.Name+"="+h.describe())
	}
	if m.Port != 0 {
		parts = append(parts, fmt.Sprint("on port ", m.Port))
	}
	return strings.Join(parts, " ")
}

// Describe returns each change that w makes for a report, such as "set x-role=admin".
func (w *Rewrite) Describe() (changes []string) {
	for _, s := range []string{w.Host, w.Prefix, w.Path} {
		if s != "" {
			changes = append(changes, s)
		}
	}
	if w.Regex != "" {
		changes = append(changes, w.Substitution+" for ~"+w.Regex)
	}
	for _, h := range w.Set {
		changes = append(changes, "set "+h.Name+"="+h.Value)
	}
	for _, h := range w.Add {
		changes = append(changes, "add "+h.Name+"="+h.Value)
	}
	for _, name := range w.Remove {
		changes = append(changes, "remove "+name)
	}
	return changes
}
