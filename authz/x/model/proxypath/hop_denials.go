package proxypath

import (
	"fmt"
	"maps"
	"regexp"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// DeniesHop reports whether the pods of hop deny every request from its waypoint, whatever
// the input leaves open. That can be a named port, an address or labels of the pods. rule is
// the responsible DENY rule, or the zero value if no ALLOW rule matches.
func (e *Evaluator) DeniesHop(hop Hop) (rule authz.Source, ok bool) {
	if hop.Pods == nil {
		return rule, false
	}
	id, _ := istioname.ParsePrincipal(hop.Pods.WaypointIdentity)
	id.TrustDomain = regexp.QuoteMeta(id.TrustDomain)
	id.ServiceAccount = regexp.QuoteMeta(id.ServiceAccount)
	// A chart's objects may be installed in any namespace.
	called := hop.Waypoint.Target.Object
	if id.Namespace == called.Namespace && e.Manifests.HasUnnamespaced(called.Kind, called.Name) {
		id.Namespace = "[^/]+"
	}
	// A missing Gateway may set an account such as shop-waypoint.
	if !e.Manifests.Defines(hop.Waypoint.GatewayOrWorkload) {
		id.ServiceAccount = "[^/]*" + id.ServiceAccount + "[^/]*"
	}
	rule, ok = e.deniesAll(*hop.Pods, id.URI())
	mayHaveMoreLabels := hop.Pods.Target.Workload.Name == ""
	// If the port is unknown, a DENY rule may close only the ports that an ALLOW rule opens.
	needsAllowRules := rule.IsZero() || hop.Pods.Port == 0
	if ok && needsAllowRules && mayHaveMoreLabels {
		ok = e.deniesWithAnyLabels(*hop.Pods, id.URI())
	}
	return rule, ok
}

// maxLabelGuesses keeps the evaluations for one hop from growing with the number of policies.
const maxLabelGuesses = 10

// deniesWithAnyLabels is like deniesAll for each further policy that could select the pods.
// It returns false if there are too many.
func (e *Evaluator) deniesWithAnyLabels(pods Proxy, identity string) bool {
	known := pods.Target.Workload
	guesses := 0
	for _, selector := range e.selectorsWithOtherLabels(known) {
		if labelsConflict(known.Labels, selector) {
			continue
		}
		guesses++
		labels := maps.Clone(selector)
		maps.Copy(labels, known.Labels)
		pods.Target.Workload = &istio.Workload{Namespace: known.Namespace, Labels: labels, Mode: known.Mode}
		if _, denies := e.deniesAll(pods, identity); !denies || guesses > maxLabelGuesses {
			return false
		}
	}
	return true
}

// selectorsWithOtherLabels returns the selectors for the namespace of w that test a label
// which w lacks. The result is cached, because most Services use the same label names.
func (e *Evaluator) selectorsWithOtherLabels(w *istio.Workload) []map[string]string {
	key := fmt.Sprint(w.Namespace, slices.Sorted(maps.Keys(w.Labels)))
	all, ok := e.selectorsCache[key]
	if ok {
		return all
	}
	isUnknown := func(name string) bool { return w.Labels[name] == "" }
	for _, p := range e.Manifests.PoliciesWithWorkloadSelector(w.Namespace) {
		selector := p.Spec.GetSelector().GetMatchLabels()
		if slices.ContainsFunc(slices.Collect(maps.Keys(selector)), isUnknown) {
			all = append(all, selector)
		}
	}
	if e.selectorsCache == nil {
		e.selectorsCache = map[string][]map[string]string{}
	}
	e.selectorsCache[key] = all
	return all
}

// deniesAll reports whether pods deny every client whose identity matches the given regular
// expression. The evaluator tries one request, and the solver looks for any other.
func (e *Evaluator) deniesAll(pods Proxy, identity string) (rule authz.Source, ok bool) {
	result, err := e.EvaluateAt(&pods, query.Query{})
	if err != nil || result.Request == nil || result.Decision() != Deny {
		return rule, false
	}
	mayAdmit := func(chain authz.Chain) bool {
		return e.hopSolver.mayAdmit(chain, solver.View{TCP: !result.Request.HTTP}, identity, pods.Port)
	}
	chain := result.Rules.AuthzFilterChain
	if mayAdmit(chain) {
		return rule, false
	}
	// A DENY rule is not to blame if the ALLOW policies after it deny the clients too.
	if mayAdmit(chain[result.Verdict.Stage+1:]) {
		rule = result.Verdict.Source
	}
	return rule, true
}

// A hopSolver remembers its results, because most pods of a mesh have equal rules.
type hopSolver struct {
	*solver.Solver
	results map[string]bool
}

// mayAdmit reports whether chain may allow a request to port, or to any port if that is 0,
// from a client whose identity matches the given regular expression.
func (s *hopSolver) mayAdmit(chain authz.Chain, view solver.View, identity string, port uint16) bool {
	if s.Solver == nil || s.Err() != nil {
		*s = hopSolver{solver.New(solver.Options{}), map[string]bool{}}
	}
	passes := s.Gate(chain, view).Passes()
	key := fmt.Sprint(passes, port, " ", identity)
	if found, ok := s.results[key]; ok {
		return found
	}
	pattern, err := authz.Regex(identity)
	if err != nil {
		return true
	}
	request := s.Matches(view, solver.Identity, &pattern)
	if port != 0 {
		request = s.And(request, s.PortIs(port))
	}
	_, found := s.Solve(request, passes)
	s.results[key] = found || s.Err() != nil
	return s.results[key]
}
