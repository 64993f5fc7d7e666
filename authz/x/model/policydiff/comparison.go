package policydiff

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A comparison holds what all phases of one call to [Compare] share. A [prover] and a
// [sampler] each have their own state, and pass their requests to a [recorder].
type comparison struct {
	options       *Options
	before, after *evaluator
	settings      istio.Target
	policies      []istio.Policy     // of both sides, the edited ones first
	rules         []dnf.ExpandedRule // of policies
	bypasses      bool               // a route skips some policies
	edited        Pair[editedResources]

	solver     *solver.Solver
	translator *ruleTranslator
	oldEntries map[policyEntry]bool // of the old policies; made on demand
}

// maxStepsScale keeps a high limit on samples from overflowing the solver's steps.
const maxStepsScale = 10_000

func newComparison(before, after *evaluator, policies []istio.Policy, o *Options) *comparison {
	c := &comparison{
		options:  o,
		before:   before,
		after:    after,
		settings: after.meshSettingsForTestRequests(),
		policies: policies,
		edited:   Pair[editedResources]{findEditedResources(before, after), findEditedResources(after, before)},
	}
	// Clients keep sending HTTP to a port that only one side declares as TCP.
	c.settings.TCP = c.settings.TCP && before.defaultPlan().IsPlainTCP
	if after.findsBypasses {
		for _, p := range after.bypassedPolicies() {
			c.bypasses = true
			if !containsPolicy(c.policies, &p) {
				c.policies = append(c.policies, p)
			}
		}
	}
	c.rules = dnf.ExpandRules(c.policies)
	// A low limit on samples must not prevent a proof.
	scale := min(max(o.maxRequests()/witness.DefaultMaxRequests, 1), maxStepsScale)
	c.solver = solver.New(solver.Options{
		Default:     c.defaultRequest(),
		TrustDomain: c.settings.TrustDomains[0],
		Paths:       after.Normalization,
		Steps:       scale * solver.DefaultSteps,
	})
	c.translator = &ruleTranslator{Translator: dnf.NewTranslator(c.solver, c.settings)}
	before.model = proxypath.NewModel(&before.Evaluator, c.solver)
	after.model = proxypath.NewModel(&after.Evaluator, c.solver)
	return c
}

func (o *Options) maxRequests() int { return cmp.Or(o.MaxRequests, witness.DefaultMaxRequests) }

// defaultRequest returns the values that examples have where the rules leave a choice.
func (c *comparison) defaultRequest() query.Query {
	q := c.options.DefaultRequest
	q.IsTCPConnection = c.settings.TCP
	testsClient := slices.ContainsFunc(c.rules, func(r dnf.ExpandedRule) bool {
		return slices.ContainsFunc(r.Constraints, func(field dnf.Constraint) bool {
			return field.Attribute.Kind == dnf.Source
		})
	})
	clients := c.options.Clients.groups
	hasRealClient := len(clients) > 0 && len(clients[0]) > 0
	if hasRealClient && !testsClient {
		q.ClientIdentity = clients[0][0] // it makes a better example
	}
	return q
}

// run fills in the changes of report, and says how they were found.
func (c *comparison) run(report *Report) error {
	requests := newRequestSet(c.policies, slices.Concat(c.before.rules, c.after.rules), c.options.maxRequests())
	found := newRecorder(c, report, requests.constants)
	samples := &sampler{comparison: c, found: found, requests: requests}
	proof := &prover{comparison: c, found: found, possible: map[conjunction]bool{}}

	if err := proof.prove(); err != nil {
		return err
	}
	proof.listFurtherChanges()
	report.WhySampled = proof.whyNotProved()
	if report.WhySampled != "" {
		report.Method = Sampled
	}
	// Samples cannot settle what is too hard for the solver.
	needsSamples := report.Method == Sampled && !c.isOutOfSteps()
	if needsSamples {
		var err error
		if report.Coverage, err = samples.sample(proof.unconfirmed); err != nil {
			return err
		}
	}
	if c.options.NameValues && proof.differing != nil {
		proof.nameValues(samples)
	}
	if c.options.TryReadings {
		if err := proof.tryNamedReadings(); err != nil {
			return err
		}
	}
	if c.isOutOfSteps() {
		report.Coverage.SearchLimitReached = true
	}
	report.Coverage.RequestCount = len(found.tried)
	provesNoChange := report.Changes == nil && report.Method == Proved
	if provesNoChange && report.Unknowns != nil {
		report.Equivalent = proof.proxiesAreEquivalent()
	}
	if !needsSamples && c.options.CountCoverage {
		c.countCoverage(&report.Coverage)
	}
	if err := c.err(); err != nil {
		return err
	}
	for i := range report.Changes {
		change := &report.Changes[i]
		c.findRealClients(change, requests)
		change.CheckCommandArgs = change.ExampleRequest.CheckCommandArgs()
		if c.options.NameValues {
			c.describeAllowingRules(change)
		}
	}
	return nil
}

// evaluators returns the evaluator of each side.
func (c *comparison) evaluators() Pair[*evaluator] { return Pair[*evaluator]{c.before, c.after} }

// outcomes returns the old and the new outcome of q.
func (c *comparison) outcomes(q *query.Query) outcomes {
	return outcomes{c.before.authorizeRequest(q), c.after.authorizeRequest(q)}
}

func (c *comparison) isOutOfSteps() bool { return errors.Is(c.solver.Err(), solver.ErrLimit) }

// err returns the first error in evaluating a request or in translating a rule.
func (c *comparison) err() error {
	if c.before.err != nil {
		return fmt.Errorf("before: %w", c.before.err)
	}
	if c.after.err != nil {
		return fmt.Errorf("after: %w", c.after.err)
	}
	return c.translator.err
}

// A ruleTranslator turns parts of rules into formulas, and keeps its first error.
type ruleTranslator struct {
	*dnf.Translator
	err error
}

// formula returns the condition that a request satisfies some constraints of r.
func (t *ruleTranslator) formula(v solver.View, r *dnf.ExpandedRule, all ...dnf.Constraint) solver.Formula {
	f, err := t.Formula(v, r.Policy().Namespace, all...)
	t.err = cmp.Or(t.err, err)
	return f
}

// countCoverage counts the rule alternatives that some request matches, and the
// lists of values that can be the only reason why a request does not.
func (c *comparison) countCoverage(counts *witness.PolicyRuleCoverage) {
	seen := map[string]bool{}
	for _, r := range c.rules {
		key := r.DeduplicationKey()
		if seen[key] {
			continue
		}
		seen[key] = true
		counts.TotalRuleBranches++
		constraints, isEnforced := r.Enforced(c.settings.TCP)
		if !isEnforced { // An ALLOW rule with HTTP attributes matches no TCP connection.
			counts.Unmatched = append(counts.Unmatched, r.Location())
			continue
		}
		var lists []solver.Formula
		for _, field := range constraints {
			for _, list := range []dnf.Constraint{field.With(field.Values, nil), field.With(nil, field.NotValues)} {
				if len(list.Values)+len(list.NotValues) > 0 {
					lists = append(lists, c.translator.formula(solver.View{}, &r, list))
				}
			}
		}
		counts.ClauseCount += len(lists)
		if _, matched := c.solver.Solve(lists...); !matched {
			counts.Unmatched = append(counts.Unmatched, r.Location())
			continue
		}
		counts.MatchedRuleBranches++
		for i := range lists {
			goals := slices.Clone(lists)
			goals[i] = -goals[i]
			if _, isolated := c.solver.Solve(goals...); isolated {
				counts.ClausesTestedInIsolation++
			}
		}
	}
}
