package proxypath

import (
	"fmt"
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
	// Result is the result for Query. [ResolveAt] leaves it nil.
	Result *AuthzResultsByPath
	// Doubt is nil if the decision for Query holds whatever the missing facts are.
	Doubt *Doubt
}

// A Doubt is something that decides a request, and that the input does not show.
type Doubt struct {
	// Facts lists the facts that decide. It is nil if Guess is set.
	Facts []Fact
	// Guess is the waypoint without whose policies the request would be denied.
	Guess *WaypointGuess
	// Possibilities has an example of each outcome. For a guess, the first confirms it.
	Possibilities []Possibility
}

// A Possibility is one way to settle a [Doubt].
type Possibility struct {
	Condition string // such as "the host is, for example, cart"
	Query     query.Query
	// Waypoint, if not empty, replaces the option of that name.
	Waypoint string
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

// Resolve is like [Evaluator.Evaluate], but also tries the values of the facts that q lacks,
// and another waypoint if the one on the path is a guess. clientAddresses, if known, are
// those of the client.
func (e *Evaluator) Resolve(o Options, q query.Query, clientAddresses []netip.Addr) (Resolution, error) {
	r, err := e.resolveFacts(o, q, clientAddresses, (*AuthzResultsByPath).outcome)
	if err != nil || r.Doubt != nil {
		return r, err
	}
	decision, _ := r.Result.PolicyDecision()
	guess, isGuess := e.guessedWaypoint(r.Result, o)
	if !isGuess || (decision != Allow && decision != DelegateToProvider) {
		return r, nil
	}
	o.Waypoint = guess.other()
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
// port, and enforces policies. decide evaluates a request at that proxy.
func ResolveAt(policies []istio.Policy, q query.Query, decide Decider) (Resolution, error) {
	return resolve(findMissingFactsAt(policies, &q), q, decide)
}

// resolveFacts is like Resolve, but trusts the waypoint. outcome describes a result.
func (e *Evaluator) resolveFacts(
	o Options, q query.Query, clientAddresses []netip.Addr, outcome func(*AuthzResultsByPath) string,
) (Resolution, error) {
	asGiven, err := e.Evaluate(o, &q)
	if err != nil {
		return Resolution{}, err
	}
	facts := e.FindMissingFacts(asGiven, &q, clientAddresses)
	if len(facts) == 0 {
		return Resolution{Query: q, Result: asGiven}, nil
	}
	r, err := resolve(facts, q, func(trial query.Query) (string, error) {
		result, err := e.Evaluate(o, &trial)
		if err != nil {
			return "", err
		}
		return outcome(result), nil
	})
	if err != nil {
		return r, err
	}
	r.Result, err = e.Evaluate(o, &r.Query)
	return r, err
}

// resolve decides q with all values of facts.
func resolve(facts MissingFacts, q query.Query, decide Decider) (Resolution, error) {
	r := Resolution{Query: q}
	deciding, examples, err := facts.Try(q, decide)
	if err != nil {
		return r, err
	}
	if deciding != nil {
		r.Doubt = facts.doubt(q, deciding, examples)
		return r, nil
	}
	// Any value will do, but a missing one may not: hosts: ["*"] does not match it.
	settled := facts.Apply(q, examples[0])
	withFacts, err := decide(settled)
	if err != nil {
		return r, err
	}
	withoutFacts, err := decide(q)
	if withFacts != withoutFacts || slices.ContainsFunc(facts, MissingFact.belongsInReport) {
		r.Query = settled
	}
	return r, err
}

// belongsInReport reports whether an explanation would mislead without a value of f.
func (f MissingFact) belongsInReport() bool { return f.areReal || f.Fact == PodAddress }

// doubt describes the results of [MissingFacts.Try] for q.
func (facts MissingFacts) doubt(q query.Query, deciding []int, examples [][]int) *Doubt {
	d := &Doubt{}
	for _, i := range deciding {
		d.Facts = append(d.Facts, facts[i].Fact)
	}
	for _, example := range examples {
		var conditions []string
		for _, i := range deciding {
			conditions = append(conditions, fmt.Sprintf("%s is, for example, %s", facts[i].Fact, facts[i].Values[example[i]]))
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
