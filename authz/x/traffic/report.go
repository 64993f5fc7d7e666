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
	UngroupedCount int `json:"more,omitempty"`

	groups map[groupKey]*Group
}

// Group is requests that one client makes of one kind, with one outcome.
type Group struct {
	groupKey
	Count int `json:"count"`
	// Failed counts those that were answered with an error when they were logged, with a status of 400 or more.
	FailedCount int `json:"failed,omitempty"`
	// Why is the reason of the first of them.
	Reason string `json:"why,omitempty"`
	// Example is the first of them, in the words of query.Query.
	Example string `json:"example"`
	// Summary is true if the requests come from metrics, which have no method or path.
	FromMetrics bool `json:"summary,omitempty"`
}

type groupKey struct {
	// Before is the verdict of the other policies, if there are two sets.
	Before   Decision `json:"before,omitempty"`
	Decision Decision `json:"verdict"`
	// Client is the identity; "nobody" for one without; "" if the log does not tell.
	Client string `json:"client,omitempty"`
	// Service that was called, such as Service/shop/cart; "" if the log does not tell.
	Service string `json:"service,omitempty"`
	Method  string `json:"method,omitempty"`
	// Path has {*} where a number or another identifier stands.
	Path string `json:"path,omitempty"`
	// By is the rule that decides; "" if none matches.
	DecidedBy string `json:"by,omitempty"`
}

const maxGroups = 1000

// Add counts an entry. Before is nil with one set of policies.
func (r *Report) Add(e *Entry, before *ReplayResult, a ReplayResult) {
	switch a.Decision {
	case Allowed:
		r.Allowed += e.requestCount()
		if r.AllowedBy == nil {
			r.AllowedBy = map[string]int{}
		}
		by := a.DecidedBy
		if a.Provider != "" {
			by = strings.TrimPrefix(by+", ", ", ") + fmt.Sprintf("if extension provider %q allows it", a.Provider)
		}
		r.AllowedBy[by] += e.requestCount()
	case Denied:
		r.Denied += e.requestCount()
	case Unknown:
		r.Unknown += e.requestCount()
	}
	if before == nil && a.Decision == Allowed || before != nil && before.Decision == a.Decision {
		return
	}
	key := groupKey{Decision: a.Decision, Client: e.clientName(), Service: e.targetName(), DecidedBy: a.DecidedBy}
	if before != nil {
		key.Before = before.Decision
	}
	if !e.TCP && e.Count == 0 {
		path, _ := normalizePath(e.Path)
		key.Method, key.Path = e.Method, wildcardIDs(path)
	}
	g := r.groups[key]
	if g == nil {
		if len(r.groups) == maxGroups {
			r.UngroupedCount += e.requestCount()
			return
		}
		g = &Group{groupKey: key, Example: e.String(), FromMetrics: e.Count > 0}
		if explain := a.Explain; explain != nil {
			g.Reason = explain()
		} else if before != nil && before.Explain != nil {
			g.Reason = "before: " + before.Explain()
			if before.Decision == Unknown {
				g.Reason = "the previous decision depended on the " + before.Explain()
			}
		}
		if r.groups == nil {
			r.groups = map[groupKey]*Group{}
		}
		r.groups[key] = g
		r.Groups = append(r.Groups, g)
	}
	g.Count += e.requestCount()
	if e.Status >= 400 {
		g.FailedCount++
	}
}

// Done puts the groups in order.
func (r *Report) SortGroups() {
	slices.SortStableFunc(r.Groups, func(a, b *Group) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count),
			strings.Compare(a.Service+a.Path+a.Method+a.Client, b.Service+b.Path+b.Method+b.Client))
	})
}

func (e *Entry) clientName() string {
	switch {
	case e.KnownFields&Identity == 0:
		return ""
	case e.Source == "":
		return "nobody"
	}
	return strings.TrimPrefix(e.Source, "spiffe://")
}

func (e *Entry) targetName() string {
	if o, ok := e.ServiceObject(); ok {
		return manifest.ObjectName(o)
	}
	if e.Service == "" && e.workload.Name != "" {
		return manifest.ObjectName(e.workload)
	}
	return e.Service
}
