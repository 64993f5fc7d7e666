package traffic

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// A Report summarizes the decisions that policies would make for the requests
// in a log.
type Report struct {
	// Allowed, Denied and Unknown count the requests with each decision.
	Allowed int `json:"allowed"`
	Denied  int `json:"denied"`
	Unknown int `json:"unknown"`
	// Groups lists the denied requests and those with an unknown decision or,
	// if two sets of policies are compared, the requests whose decision
	// changes. After [Report.SortGroups], the most frequent group is first.
	Groups []*Group `json:"groups"`
	// AllowedBy counts the allowed requests by deciding rule. The key "" counts
	// requests to which no policy applies, or that are allowed only because no
	// DENY policy matches.
	AllowedBy map[string]int `json:"allowedBy"`
	// UngroupedCount counts the requests that are not in Groups because the
	// limit of 1,000 groups was reached.
	UngroupedCount int `json:"more,omitempty"`

	groups map[groupKey]*Group
}

// A Group is a set of similar requests from one client that all have the same
// decision.
type Group struct {
	groupKey
	Count int `json:"count"`
	// FailedCount counts the requests in the group that were logged with a
	// response status of 400 or higher.
	FailedCount int `json:"failed,omitempty"`
	// Reason explains the decision for the first request in the group.
	Reason string `json:"why,omitempty"`
	// Example describes the first request in the group, as formatted by
	// [query.Query.String].
	Example string `json:"example"`
	// FromMetrics is true if the requests were derived from metrics, which have
	// no method or path.
	FromMetrics bool `json:"summary,omitempty"`
}

type groupKey struct {
	// Before is the decision of the previous policies if two sets are compared.
	Before   Decision `json:"before,omitempty"`
	Decision Decision `json:"verdict"`
	// Client is the client's identity. It is "nobody" for a client without an
	// identity, and empty if the log does not record identities.
	Client string `json:"client,omitempty"`
	// Service is the destination, such as Service/shop/cart. It is empty if the
	// log does not identify the destination.
	Service string `json:"service,omitempty"`
	Method  string `json:"method,omitempty"`
	// Path is the request path, with numbers and other identifiers replaced by
	// {*}.
	Path string `json:"path,omitempty"`
	// DecidedBy is the deciding rule. It is empty if no rule matches.
	DecidedBy string `json:"by,omitempty"`
}

const maxGroups = 1000

// Add counts the entry e, whose result is a. If two sets of policies are
// compared, before is the result under the previous set. Otherwise it is nil.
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

// SortGroups sorts r.Groups by descending request count. Call it after the last
// call to Add.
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
