package proxypath

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// This file has the one procedure with which check, explain, test and replay find out
// whether the decision for a request is definite. They differ only in how they word it.

// A Resolution is the result for a request, given all that the input leaves open about it.
type Resolution struct {
	// Query is the request whose decision to report. It may have facts that the caller's lacks.
	Query query.Query
	// AddsFacts is true if it does.
	AddsFacts bool
	// Result is the result for Query. [Evaluator.ResolveAt] leaves it nil.
	Result *AuthzResultsByPath
	// Doubt is nil if the decision for Query holds whatever the missing facts are.
	Doubt *Doubt
	// OnGowaypoint is set if a waypoint runs Envoy, and gowaypoint would or might decide
	// otherwise in its place.
	OnGowaypoint *Resolution

	outcome string // of Query
}

// A Doubt is something that decides a request, and that the input does not show.
type Doubt struct {
	// Facts lists the facts that decide. It is nil if Guess is set.
	Facts []Fact
	// Guess is the waypoint without whose policies the request would be denied.
	Guess *WaypointGuess
	// Possibilities has an example of each outcome. For a guess, the first confirms it.
	Possibilities []Possibility

	steps      map[Fact]string // the remedies that only this input shows
	hasCluster bool
}

// A Possibility is one way to settle a [Doubt].
type Possibility struct {
	Condition string // such as "the host is, for example, cart"
	Query     query.Query
	// Waypoint, if not empty, replaces the option of that name.
	Waypoint string
	// Release, if not zero, is the one release of Istio to evaluate Query in.
	Release istio.Version
}

// Subject returns what the decision depends on, such as "the host and the port".
func (d *Doubt) Subject() string {
	if d.Guess != nil {
		return "which waypoint the " + d.Guess.Service.Kind + " uses"
	}
	var names []string
	for _, f := range d.Facts {
		names = append(names, string(f))
	}
	return strings.Join(names, " and ")
}

// Reason explains why the decision is not definite.
func (d *Doubt) Reason() string { return "the decision depends on " + d.Subject() }

// A Decider returns a text that is equal for requests with equal decisions.
type Decider func(query.Query) (outcome string, err error)

// Resolve is like [Evaluator.Evaluate], but predicts the proxy that each waypoint runs, unless
// q has another prediction than the default. It also tries the values of the facts that q
// and the input lack, another waypoint if the one on the path is a guess, and the other patch
// releases of Istio that the mesh may run. clientAddresses, if known, are those of the client.
func (e *Evaluator) Resolve(o Options, q query.Query, clientAddresses []netip.Addr) (Resolution, error) {
	r, err := e.resolveInRelease(o, q, clientAddresses)
	if err != nil || r.Doubt != nil {
		return r, err
	}
	r.Doubt, err = e.tryOtherReleases(&r, o, q, clientAddresses)
	if r.Doubt != nil {
		r.OnGowaypoint = nil // It holds for only one of them.
	}
	return r, err
}

// resolveInRelease is like Resolve, but tries no other release.
func (e *Evaluator) resolveInRelease(o Options, q query.Query, clientAddresses []netip.Addr) (Resolution, error) {
	q.Prediction = cmp.Or(q.Prediction, query.EnvoyUnlessShown)
	resolveQuery := func(q query.Query) (Resolution, error) {
		return e.resolveFacts(o, q, clientAddresses, (*AuthzResultsByPath).outcome)
	}
	r, err := resolveQuery(q)
	if err != nil || r.Doubt != nil {
		return r, err
	}
	if !e.SkipSwitch && q.Prediction != query.GowaypointEverywhere && r.Result.PassesEnvoy() {
		if err := r.compareWithGowaypoint(q, resolveQuery); err != nil {
			return r, err
		}
	}
	decision, _ := r.Result.PolicyDecision()
	guess, isGuess := e.guessedWaypoint(r.Result, o)
	if !isGuess || (decision != Allow && decision != DelegateToProvider) {
		return r, nil
	}
	o.Waypoint = guess.other()
	// The doubt is about policies, so the other waypoint runs the same proxy.
	switch runtime := e.Manifests.WaypointRuntime(guess.Gateway); {
	case runtime.RunsGowaypoint(q.Prediction):
		q.Prediction = query.GowaypointEverywhere
	case runtime.Implementation == query.Envoy:
		q.Prediction = query.EnvoyEverywhere
	}
	denied, isDenied, err := e.findDenialAtWaypoint(o, q, clientAddresses)
	if isDenied {
		uses := "the " + guess.Service.Kind + " uses "
		r.Doubt = &Doubt{Guess: &guess, Possibilities: []Possibility{
			{Condition: uses + "waypoint " + guess.Name(), Query: r.Query},
			{Condition: uses + "another waypoint", Query: denied, Waypoint: o.Waypoint},
		}}
	}
	return r, err
}

// ResolveAt is like [Evaluator.Resolve] for a single proxy that sees the client, knows the
// port, and enforces policies. w describes it, and decide evaluates a request there.
func (e *Evaluator) ResolveAt(
	w *query.Waypoint, policies []istio.Policy, q query.Query, decide Decider,
) (Resolution, error) {
	tested := newFactTests(constraintsOf(policies))
	q.Prediction = query.EnvoyUnlessShown
	q, knowsRole := e.withClientRole(Options{}, q)
	resolveQuery := func(q query.Query) (Resolution, error) {
		facts := findMissingFactsAt(w, tested, &q)
		facts.addGowaypointFacts(w, tested, &q, knowsRole, showProxyOfDump)
		asGiven, err := decide(q)
		if err != nil {
			return Resolution{}, err
		}
		r := Resolution{Query: q, outcome: asGiven}
		err = e.tryFacts(&r, facts, decide)
		return r, err
	}
	r, err := resolveQuery(q)
	if err == nil && r.Doubt == nil && w.Implementation == query.Envoy {
		err = r.compareWithGowaypoint(q, resolveQuery)
	}
	return r, err
}

// compareWithGowaypoint sets r.OnGowaypoint. r is the result of resolve for q.
func (r *Resolution) compareWithGowaypoint(q query.Query, resolve func(query.Query) (Resolution, error)) error {
	q.Prediction = query.GowaypointEverywhere
	other, err := resolve(q)
	if err == nil && (other.Doubt != nil || other.outcome != r.outcome) {
		r.OnGowaypoint = &other
	}
	return err
}

// resolveFacts is like Resolve, but trusts the waypoint. outcome describes a result.
func (e *Evaluator) resolveFacts(
	o Options, q query.Query, clientAddresses []netip.Addr, outcome func(*AuthzResultsByPath) string,
) (Resolution, error) {
	q, knowsRole := e.withClientRole(o, q)
	asGiven, err := e.Evaluate(o, &q)
	if err != nil {
		return Resolution{}, err
	}
	facts := e.FindMissingFacts(asGiven, &q, clientAddresses)
	for at := range asGiven.allResults() {
		if len(at.Rules.AuthzFilterChain) > 0 {
			facts.addGowaypointFacts(at.runtime, e.testsAt(at), &q, knowsRole, stepToShowProxy(at.Proxy))
		}
	}
	r := Resolution{Query: q, Result: asGiven, outcome: outcome(asGiven)}
	err = e.tryFacts(&r, facts, func(trial query.Query) (string, error) {
		result, err := e.Evaluate(o, &trial)
		if err != nil {
			return "", err
		}
		return outcome(result), nil
	})
	if r.AddsFacts {
		r.Result, err = e.Evaluate(o, &r.Query)
	}
	return r, err
}

// tryFacts decides r.Query with all values of facts, and sets r.Doubt if they matter.
func (e *Evaluator) tryFacts(r *Resolution, facts MissingFacts, decide Decider) error {
	if len(facts) == 0 {
		return nil
	}
	if err := facts.narrowClientAddresses(r.Query, decide); err != nil {
		return err
	}

	var withFacts string
	deciding, examples, err := facts.Try(r.Query, func(trial query.Query) (_ string, err error) {
		// The request as given has been decided for Envoy. A log would repeat that for each line.
		lacksOnlyProxy := len(facts) == 1 && facts[0].Fact == WaypointProxy
		if lacksOnlyProxy && trial.Prediction == r.Query.Prediction {
			withFacts = r.outcome
			return withFacts, nil
		}
		withFacts, err = decide(trial)
		return withFacts, err
	})
	if err != nil {
		return err
	}
	if deciding != nil {
		r.Doubt = facts.doubt(r.Query, deciding, examples)
		r.Doubt.hasCluster = e.Manifests.HasCluster()
		return nil
	}
	// Any value will do, but a missing one may not: hosts: ["*"] does not match it.
	if withFacts == r.outcome && !slices.ContainsFunc(facts, MissingFact.belongsInReport) {
		return nil
	}
	r.Query = facts.Apply(r.Query, examples[0])
	r.outcome = withFacts
	r.AddsFacts = true
	return nil
}

// belongsInReport reports whether an explanation would mislead without a value of f.
func (f MissingFact) belongsInReport() bool { return f.areReal || f.Fact == PodAddress }

// doubt describes the results of [MissingFacts.Try] for q.
func (facts MissingFacts) doubt(q query.Query, deciding []int, examples [][]int) *Doubt {
	d := &Doubt{steps: map[Fact]string{}}
	for _, i := range deciding {
		d.Facts = append(d.Facts, facts[i].Fact)
		if facts[i].step != "" {
			d.steps[facts[i].Fact] = facts[i].step
		}
	}
	for _, example := range examples {
		var conditions []string
		for _, i := range deciding {
			verb := " is, for example, "
			if facts[i].isChoice {
				verb = " is "
			}
			conditions = append(conditions, string(facts[i].Fact)+verb+facts[i].Values[example[i]])
		}
		d.Possibilities = append(d.Possibilities,
			Possibility{Condition: strings.Join(conditions, ", and "), Query: facts.Apply(q, example)})
	}
	return d
}

// outcome returns a text that is equal for results with equal decisions.
func (a *AuthzResultsByPath) outcome() string {
	if decision, _ := a.PolicyDecision(); decision != DependsOnProxyPath {
		return string(decision)
	}
	return a.DescribeOutcomes()
}
