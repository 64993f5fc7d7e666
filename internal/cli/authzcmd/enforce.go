package authzcmd

import (
	"fmt"
	"io"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// enforcement is who enforces a policy, and what is likely not meant.
type enforcement struct {
	Namespace string     `json:"namespace"`
	Name      string     `json:"name"`
	File      string     `json:"file,omitempty"`
	Line      int        `json:"line,omitempty"`
	By        []enforcer `json:"by"`             // empty: nobody
	More      int        `json:"more,omitempty"` // that By does not list: a policy of a big mesh has thousands
	// Unknown is what the answer depends on and the input does not have.
	Unknown []string `json:"unknown,omitempty"`
	Traps   []trap   `json:"traps,omitempty"`
}

type enforcer struct {
	Kind   string `json:"kind"`   // waypoint, ztunnel, sidecar or gateway
	Name   string `json:"name"`   // of the gateway, or of the workload whose ztunnel or sidecar it is
	Guards string `json:"guards"` // what is protected
	HTTP   bool   `json:"http"`   // it sees HTTP attributes
}

type trap struct {
	ID    string `json:"id"`
	Field string `json:"field,omitempty"`
	Line  int    `json:"line,omitempty"`
	Text  string `json:"text"`
	Fix   string `json:"fix,omitempty"`
}

// enforcements asks for each policy of the input who enforces it.
func (s *subject) enforcements() []enforcement {
	mesh := s.set.Mesh
	mesh.Policies = s.set.IstioPolicies()
	if s.target != nil {
		mesh.Version = s.target.Version
	}
	whoEnforces := mesh.Enforcements()
	var out []enforcement
	for i := range s.set.Policies {
		p := &s.set.Policies[i]
		place := p.At("")
		one := enforcement{Namespace: p.Namespace, Name: p.Name, File: place.File, Line: place.Line, By: []enforcer{}}
		e := whoEnforces(&p.Policy)
		for _, by := range e.By[:min(len(e.By), manyEnforcers)] {
			one.By = append(one.By, enforcer{by.Enforcer.String(), by.Name.String(), by.Guards.String(), by.L7})
		}
		one.More = max(len(e.By)-manyEnforcers, 0)
		for _, o := range e.Unknown {
			one.Unknown = append(one.Unknown, unknownName(o))
		}
		for _, t := range e.Traps {
			one.Traps = append(one.Traps, trap{t.ID, t.Field, place.Line, t.Text, t.Fix})
		}
		out = append(out, one)
	}
	return out
}

// locate finds the lines of what the traps are about.
func (e *enforcement) locate(set *manifest.Set) {
	for i := range e.Traps {
		if t := &e.Traps[i]; t.Field != "" {
			t.Line = set.Policy(e.Namespace, e.Name).At("spec." + t.Field).Line
		}
	}
}

// manyEnforcers is how many are listed of a policy for all of a mesh.
const manyEnforcers = 100

// unknownName is an object, or the workloads of a namespace.
func unknownName(o istio.Object) string {
	switch {
	case o.Name == "" && o.Namespace == "":
		return "the workloads of the mesh"
	case o.Name == "":
		return "the workloads of namespace " + o.Namespace
	}
	return o.String()
}

// writeEnforcement says who enforces the policies, save for those that have nothing to do with the target and are in order.
func writeEnforcement(w io.Writer, r *result, set *manifest.Set) {
	others := map[string]bool{}
	for _, n := range r.NotEnforced {
		if isElsewhere(n.Why) {
			others[n.Namespace+"/"+n.Name] = true
		}
	}
	mistaken := 0
	title := "\nWhere each policy is enforced\n"
	open := openQuestions{}
	for i := range r.Enforcement {
		e := &r.Enforcement[i]
		if other := others[e.Namespace+"/"+e.Name]; other && len(e.Traps) == 0 || open.take(e) {
			continue
		} else if other {
			if mistaken++; mistaken > 4*listed {
				continue
			}
		}
		fmt.Fprintf(w, "%s  %s/%s (%s): %s\n", title, e.Namespace, e.Name, manifest.Place{File: e.File, Line: e.Line}, e.who())
		title = ""
		e.locate(set)
		for _, t := range e.Traps {
			fmt.Fprintf(w, "    ! %s", t.Text)
			if t.Field != "" {
				fmt.Fprintf(w, "   [%s, line %d]", t.Field, t.Line)
			}
			fmt.Fprintln(w)
			if t.Fix != "" {
				fmt.Fprintf(w, "      %s\n", t.Fix)
			}
		}
	}
	if more := mistaken - 4*listed; more > 0 {
		fmt.Fprintf(w, "  %d more policies for other targets have problems; run \"waypoint authz lint\" to see them\n", more)
	}
	open.write(w, title)
}

// openQuestions are the policies of which nothing is known, by what is missing: in a large set that is often the same for all.
type openQuestions struct {
	why   []string
	names map[string][]string
}

// take keeps a policy of which only is known what is missing.
func (q *openQuestions) take(e *enforcement) bool {
	if len(e.By) > 0 || len(e.Traps) > 0 || len(e.Unknown) == 0 {
		return false
	}
	if q.names == nil {
		q.names = map[string][]string{}
	}
	why := e.who()
	if q.names[why] == nil {
		q.why = append(q.why, why)
	}
	q.names[why] = append(q.names[why], e.Namespace+"/"+e.Name)
	return true
}

// write has a line for each thing that is missing, with a few of the policies.
func (q *openQuestions) write(w io.Writer, title string) {
	for _, why := range q.why {
		names := q.names[why]
		if more := len(names) - listed; more > 1 {
			names = append(names[:listed:listed], fmt.Sprintf("and %d more", more))
		}
		fmt.Fprintf(w, "%s  %s: %s\n", title, strings.Join(names, ", "), why)
		title = ""
	}
}

// listed is how many policies are named where all share what is said of them: enough to recognise which are meant.
const listed = 5

// who is a sentence.
func (e *enforcement) who() string {
	var parts []string
	for _, by := range e.By {
		text := by.Kind + " of " + by.Name
		if by.Kind == "waypoint" || by.Kind == "gateway" {
			text = by.Kind + " " + strings.TrimPrefix(by.Name, "Gateway ")
		}
		if by.Guards != by.Name {
			text += " for " + by.Guards
		}
		if !by.HTTP {
			text += " (without HTTP attributes)"
		}
		parts = append(parts, text)
	}
	if more := len(parts) + e.More - 4*listed; more > 1 {
		parts = append(parts[:4*listed], fmt.Sprintf("%d more", more))
	}
	switch {
	case len(parts) > 0 && len(e.Unknown) > 0:
		return strings.Join(parts, "; ") + "; this list may be incomplete because the input does not " +
			"include " + strings.Join(e.Unknown, ", ")
	case len(parts) > 0:
		return strings.Join(parts, "; ")
	case len(e.Unknown) > 0:
		return "unknown, because the input does not include " + strings.Join(e.Unknown, ", ")
	}
	return "not enforced"
}
