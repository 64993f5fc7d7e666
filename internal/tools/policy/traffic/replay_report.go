package traffic

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// A ReplayReport summarizes the decisions that policies would make for the
// requests in a log.
type ReplayReport struct {
	// AllowedCount, DeniedCount and UndecidableRequestCount count the requests
	// with each decision.
	AllowedCount            int `json:"allowed"`
	DeniedCount             int `json:"denied"`
	UndecidableRequestCount int `json:"unknown"`
	// Groups lists the denied requests and those with an unknown decision or,
	// if two sets of policies are compared, the requests whose decision
	// changes. [ReplayReport.SortGroups] orders them.
	Groups []*SimilarRequestGroup `json:"groups"`
	// AllowedCountByRule counts the allowed requests by deciding rule. The key
	// "" counts requests to which no policy applies, or that are allowed only
	// because no DENY policy matches.
	AllowedCountByRule map[string]int `json:"allowedBy"`
	// UngroupedRequestCount counts the requests that are not in Groups because
	// the limit of 1,000 groups was reached.
	UngroupedRequestCount int `json:"more,omitempty"`
	// LacksFacts is true if a decision is unknown because of the manifests, and not the log.
	LacksFacts bool `json:"-"`
	// Remedies says how the user can settle the unknown decisions in Groups.
	Remedies []string `json:"-"`

	groupsByKey map[requestGroupKey]*SimilarRequestGroup
	// hasOnlyNewGroups is true once no group is left that could make room for another.
	hasOnlyNewGroups bool
}

// A SimilarRequestGroup is a set of similar requests from one client that all
// have the same decision.
type SimilarRequestGroup struct {
	requestGroupKey
	Count int `json:"count"`
	// FailedCount counts the requests in the group that were logged with a
	// response status of 400 or higher.
	FailedCount int `json:"failed,omitempty"`
	// Reason explains the decision for the request in Example.
	Reason string `json:"why,omitempty"`
	// MayChangeBecause is the [Change.Cause] of the request in Example.
	MayChangeBecause string `json:"mayChange,omitempty"`
	// Example describes the first request in the group that the log does not show
	// as denied, or else the first of all. It is formatted by [query.Query.String].
	Example string `json:"example"`
	// IsDerivedFromMetrics is true if the requests were derived from metrics,
	// which have no method or path.
	IsDerivedFromMetrics bool `json:"summary,omitempty"`

	// newCount is Count without the requests that the log shows as denied, unless the
	// policies would now allow them.
	newCount int
}

type requestGroupKey struct {
	// PreviousDecision is the decision of the previous policies if two sets are
	// compared.
	PreviousDecision Decision `json:"before,omitempty"`
	Decision         Decision `json:"verdict"`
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
	// MatchedRuleName is the deciding rule. It is empty if no rule matches.
	MatchedRuleName string `json:"by,omitempty"`
}

const (
	maxRequestGroups = 1000
	maxRemedies      = 10 // Each client that the input lacks has its own.
)

// Add counts the log entry e with its result a, and lists it unless it is allowed.
func (r *ReplayReport) Add(e *LogEntry, a ReplayResult) {
	r.count(e, &a)
	if a.Decision != Allowed {
		r.list(e, &Change{After: a})
	}
}

// AddChange counts the log entry e with its new result, and lists it if isListed is true.
// The arguments are usually the results of [Comparison.Compare].
func (r *ReplayReport) AddChange(e *LogEntry, change Change, isListed bool) {
	r.count(e, &change.After)
	if isListed {
		r.list(e, &change)
	}
}

func (r *ReplayReport) count(e *LogEntry, a *ReplayResult) {
	switch a.Decision {
	case Allowed:
		r.AllowedCount += e.requestCount()
		if r.AllowedCountByRule == nil {
			r.AllowedCountByRule = map[string]int{}
		}
		by := a.DecidedBy
		if a.ExtAuthzProvider != "" {
			by = strings.TrimPrefix(by+", ", ", ") +
				fmt.Sprintf("if extension provider %q allows it", a.ExtAuthzProvider)
		}
		r.AllowedCountByRule[by] += e.requestCount()
	case Denied:
		r.DeniedCount += e.requestCount()
	case Unknown:
		r.UndecidableRequestCount += e.requestCount()
		r.LacksFacts = r.LacksFacts || a.lacksFact
	}
}

// list adds e to its group. Without a comparison, change.Before is the zero value.
func (r *ReplayReport) list(e *LogEntry, change *Change) {
	a := &change.After
	key := requestGroupKey{
		PreviousDecision: change.Before.Decision,
		Decision:         a.Decision,
		Client:           e.clientName(),
		Service:          e.destinationName(),
		MatchedRuleName:  a.DecidedBy,
	}
	if !e.IsTCPConnection && e.RequestCount == 0 {
		path, _ := normalizePath(e.Path)
		key.Method = e.Method
		key.Path = replaceIDsWithWildcards(path)
	}
	isNew := a.Decision == Allowed || !e.isLoggedAsDenied()
	g := r.groupsByKey[key]
	if g == nil {
		if isNew && len(r.Groups) == maxRequestGroups {
			r.dropOldDenials()
		}
		if len(r.Groups) == maxRequestGroups {
			r.UngroupedRequestCount += e.requestCount()
			return
		}
		g = &SimilarRequestGroup{requestGroupKey: key, IsDerivedFromMetrics: e.RequestCount > 0}
		if r.groupsByKey == nil {
			r.groupsByKey = map[requestGroupKey]*SimilarRequestGroup{}
		}
		r.groupsByKey[key] = g
		r.Groups = append(r.Groups, g)
	}
	if g.Count == 0 || (isNew && g.newCount == 0) {
		g.Example = e.String()
		g.Reason = explainResult(&change.Before, a)
		g.MayChangeBecause = change.Cause
		r.addRemedies(a)
	}
	g.Count += e.requestCount()
	if isNew {
		g.newCount += e.requestCount()
	}
	if e.Status >= 400 {
		g.FailedCount++
	}
}

func (r *ReplayReport) addRemedies(a *ReplayResult) {
	if a.remedies == nil {
		return
	}
	for _, remedy := range a.remedies() {
		if len(r.Remedies) < maxRemedies {
			r.Remedies = appendOnce(r.Remedies, remedy)
		}
	}
}

// explainResult returns the reason for a or, if it has none, for previous.
func explainResult(previous, a *ReplayResult) string {
	switch {
	case a.Explain != nil:
		return a.Explain()
	case previous.Explain == nil:
		return ""
	case previous.Decision == Unknown:
		return "the previous decision depended on the " + previous.Explain()
	}
	return "before: " + previous.Explain()
}

// dropOldDenials removes the latest group whose requests the log shows as denied, if there
// is one. Otherwise, a scanner's requests could keep a new denial out of the report.
func (r *ReplayReport) dropOldDenials() {
	if r.hasOnlyNewGroups {
		return
	}
	for i, g := range slices.Backward(r.Groups) {
		if g.newCount == 0 {
			r.UngroupedRequestCount += g.Count
			r.Groups = slices.Delete(r.Groups, i, i+1)
			delete(r.groupsByKey, g.requestGroupKey)
			return
		}
	}
	r.hasOnlyNewGroups = true
}

// SortGroups puts the most frequent group first. Requests that the log shows as denied,
// and that would not be allowed now, only break ties, so a group of those comes after every
// other. Without a comparison, new denials also precede the unknown decisions. Call
// SortGroups after the last call to Add.
func (r *ReplayReport) SortGroups() {
	newDenials := func(g *SimilarRequestGroup) int {
		if g.Decision != Denied || g.PreviousDecision != "" {
			return 0
		}
		return g.newCount
	}
	slices.SortStableFunc(r.Groups, func(a, b *SimilarRequestGroup) int {
		return cmp.Or(
			cmp.Compare(newDenials(b), newDenials(a)),
			cmp.Compare(b.newCount, a.newCount),
			cmp.Compare(b.Count, a.Count),
			strings.Compare(a.Service+a.Path+a.Method+a.Client, b.Service+b.Path+b.Method+b.Client))
	})
}

// isLoggedAsDenied reports whether the log shows that e was denied. If the log says who
// responded, an application's own 401 or 403 does not count.
func (e *LogEntry) isLoggedAsDenied() bool {
	hasDenialStatus := e.Status == statusUnauthorized || e.Status == statusForbidden
	return e.WasDenied || (hasDenialStatus && e.outcome.details != "via_upstream")
}

func (e *LogEntry) clientName() string {
	switch {
	case e.Logged&Identity == 0:
		return ""
	case e.ClientIdentity == "":
		return "nobody"
	}
	return istioname.TrimScheme(e.ClientIdentity)
}

func (e *LogEntry) destinationName() string {
	if o, ok := e.ServiceObject(); ok {
		return manifest.ObjectName(o)
	}
	if e.ServiceHost == "" && e.destinationWorkload.Name != "" {
		return manifest.ObjectName(e.destinationWorkload)
	}
	return e.ServiceHost
}
