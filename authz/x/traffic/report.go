package traffic

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// Report is what policies would do with a log, in groups.
type Report struct {
	// Requests are all that were decided, by verdict.
	Allowed int `json:"allowed"`
	Denied  int `json:"denied"`
	Unknown int `json:"unknown"`
	// Groups are the refused requests, the unknown ones, or with two sets of policies those that change, the most frequent first.
	Groups []*Group `json:"groups"`
	// AllowedBy counts the allowed requests by rule; "" is for those that no policy is for, or that only no DENY matches.
	AllowedBy map[string]int `json:"allowedBy"`
	// More counts the requests of groups that are not kept: those that came when there were 1,000.
	More int `json:"more,omitempty"`

	groups map[groupKey]*Group
}

// Group is requests that one client makes of one kind, with one outcome.
type Group struct {
	groupKey
	Count int `json:"count"`
	// Failed counts those that were answered with an error when they were logged, with a status of 400 or more.
	Failed int `json:"failed,omitempty"`
	// Why is the reason of the first of them.
	Why string `json:"why,omitempty"`
	// Example is the first of them, in the words of query.Query.
	Example string `json:"example"`
	// Summary is true if the requests come from metrics, which have no method or path.
	Summary bool `json:"summary,omitempty"`
}

type groupKey struct {
	// Before is the verdict of the other policies, if there are two sets.
	Before  Verdict `json:"before,omitempty"`
	Verdict Verdict `json:"verdict"`
	// Client is the identity; "nobody" for one without; "" if the log does not tell.
	Client string `json:"client,omitempty"`
	// Service that was called, such as Service/shop/cart; "" if the log does not tell.
	Service string `json:"service,omitempty"`
	Method  string `json:"method,omitempty"`
	// Path has {*} where a number or another identifier stands.
	Path string `json:"path,omitempty"`
	// By is the rule that decides; "" if none matches.
	By string `json:"by,omitempty"`
}

const maxGroups = 1000

// Add counts an entry. Before is nil with one set of policies.
func (r *Report) Add(e *Entry, before *Answer, a Answer) {
	switch a.Verdict {
	case Allowed:
		r.Allowed += e.weight()
		if r.AllowedBy == nil {
			r.AllowedBy = map[string]int{}
		}
		by := a.By
		if a.Provider != "" {
			by = strings.TrimPrefix(by+", ", ", ") + fmt.Sprintf("if extension provider %q allows it", a.Provider)
		}
		r.AllowedBy[by] += e.weight()
	case Denied:
		r.Denied += e.weight()
	case Unknown:
		r.Unknown += e.weight()
	}
	if before == nil && a.Verdict == Allowed || before != nil && before.Verdict == a.Verdict {
		return
	}
	key := groupKey{Verdict: a.Verdict, Client: e.client(), Service: e.target(), By: a.By}
	if before != nil {
		key.Before = before.Verdict
	}
	if !e.TCP && e.Count == 0 {
		path, _ := normal(e.Path)
		key.Method, key.Path = e.Method, fold(path)
	}
	g := r.groups[key]
	if g == nil {
		if len(r.groups) == maxGroups {
			r.More += e.weight()
			return
		}
		g = &Group{groupKey: key, Example: e.String(), Summary: e.Count > 0}
		if why := a.Why; why != nil {
			g.Why = why()
		} else if before != nil && before.Why != nil {
			g.Why = "before: " + before.Why()
			if before.Verdict == Unknown {
				g.Why = "the previous decision depended on the " + before.Why()
			}
		}
		if r.groups == nil {
			r.groups = map[groupKey]*Group{}
		}
		r.groups[key] = g
		r.Groups = append(r.Groups, g)
	}
	g.Count += e.weight()
	if e.Status >= 400 {
		g.Failed++
	}
}

// Done puts the groups in order.
func (r *Report) Done() {
	slices.SortStableFunc(r.Groups, func(a, b *Group) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), strings.Compare(a.Service+a.Path+a.Method+a.Client, b.Service+b.Path+b.Method+b.Client))
	})
}

func (e *Entry) client() string {
	switch {
	case e.Has&Identity == 0:
		return ""
	case e.Source == "":
		return "nobody"
	}
	return strings.TrimPrefix(e.Source, "spiffe://")
}

func (e *Entry) target() string {
	if o, ok := e.Object(); ok {
		return manifest.ObjectName(o)
	}
	if e.Service == "" && e.workload.Name != "" {
		return manifest.ObjectName(e.workload)
	}
	return e.Service
}
