package mesh

import (
	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
)

// Formula returns the condition that [Match.Matches] tests.
func (m *Match) Formula(s *solver.Solver, v solver.View) solver.Formula {
	parts := []solver.Formula{
		m.Path.formula(s, v, solver.Path),
		m.Method.formula(s, v, solver.Method),
		m.Host.formula(s, v, solver.Host),
	}
	for _, h := range m.Headers {
		a := solver.Header(h.Name)
		f := s.And(h.formula(s, v, a), s.Has(v, a))
		if h.treatsMissingAsEmpty() && h.matches("") {
			f = s.Or(f, -s.Has(v, a))
		}
		if h.Negated {
			f = -f
		}
		parts = append(parts, f)
	}
	for _, p := range m.Params {
		a := solver.Param(p.Name)
		parts = append(parts, p.formula(s, v, a), s.Has(v, a))
	}
	return s.And(parts...)
}

func (m *StringMatch) formula(s *solver.Solver, v solver.View, a solver.Attribute) solver.Formula {
	matches := func(p authz.Pattern) solver.Formula {
		if m.ignoreCase {
			p = p.IgnoreCase()
		}
		return s.Matches(v, a, &p)
	}
	switch {
	case m.Exact != "":
		return matches(authz.Exact(m.Exact))
	case m.Prefix != "" && m.segments:
		return s.Or(matches(authz.Exact(m.Prefix)), matches(authz.Prefix(m.Prefix+"/")))
	case m.Prefix != "":
		return matches(authz.Prefix(m.Prefix))
	case m.compiled != nil:
		return matches(*m.compiled)
	}
	return solver.True
}

// ApplyToView is like [Rule.Apply] for all requests at once.
func (r *Rule) ApplyToView(v solver.View) solver.View {
	if r == nil {
		return v
	}
	w := &r.Rewrite
	v = r.PathRewrite().ApplyToView(v)
	if w.Host != "" {
		v.Fix(solver.Host, w.Host)
	}
	for _, name := range w.Remove {
		v.Fix(solver.Header(name), "")
	}
	for _, h := range w.Set {
		v.Fix(solver.Header(h.Name), h.Value)
		if h.Value == "" {
			v.Rewrite(solver.Header(h.Name), "empty")
		}
	}
	for _, h := range w.Add {
		v.Rewrite(solver.Header(h.Name), "add "+h.Value)
	}
	return v
}
