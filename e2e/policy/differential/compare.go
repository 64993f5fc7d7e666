package differential

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/gen"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/policy/differential/reference"
)

const (
	policySetsPerBatch   = 400 // sets per Envoy route configuration
	requestsPerPolicySet = 50
	connsPerBatch        = 32 // with random addresses and listeners
	maxConcurrentConns   = 16 // Envoy has a single worker
)

// A MismatchWithEnvoy is a policy set and a request for which package authz and
// Envoy have different outcomes, and for which the difference is not one of the
// documented, deliberate ones.
type MismatchWithEnvoy struct {
	PolicySet    *pair.ChainPolicies
	Request      *pair.Request
	ConnSettings *pair.ConnSettings
	Description  string
}

// A Report holds the statistics and failures from comparing the decisions of
// package authz with those of Envoy on generated policies and requests.
type Report struct {
	ComparisonCount, PolicySetCount int
	// DeniedCount is the number of requests that Envoy denied.
	// MatchedPolicyCount is the number for which it named a matching policy.
	DeniedCount, MatchedPolicyCount int
	// MalformedRequestCountByReason counts the requests that Envoy rejected
	// before they reached its filters, by Envoy's reason.
	MalformedRequestCountByReason map[string]int
	// CountsByKnownDeviation counts the pairs whose difference is explained, by
	// exception.
	CountsByKnownDeviation map[oracle.EnvoyDeviation]int
	// Failures holds the first few failures. FailureCount is the total number.
	Failures     []MismatchWithEnvoy
	FailureCount int

	mu sync.Mutex
}

func newReport() *Report {
	return &Report{
		MalformedRequestCountByReason: map[string]int{},
		CountsByKnownDeviation:        map[oracle.EnvoyDeviation]int{},
	}
}

// maxReportedFailures is the number of failures that a report keeps.
const maxReportedFailures = 8

// CompareHTTP generates random policy sets and HTTP requests from seed, and
// compares the decisions of package authz with those of the Envoy e. pairs is
// the minimum number of comparisons. CompareHTTP stops early after
// maxReportedFailures failures.
func CompareHTTP(ctx context.Context, e *reference.Envoy, seed uint64, pairs int) (*Report, error) {
	r := newReport()
	for load := uint64(0); r.ComparisonCount < pairs && r.FailureCount < maxReportedFailures; load++ {
		sets, compiled, err := generatePolicySets(seed, load, false)
		if err != nil {
			return r, err
		}
		if err := e.LoadPolicySets(ctx, sets); err != nil {
			return r, fmt.Errorf("seed %d, load %d: %w", seed, load, err)
		}
		r.PolicySetCount += len(sets)
		if err := r.compareRandomRequestsWithEnvoy(ctx, e, seed, load, sets, compiled); err != nil {
			return r, err
		}
	}
	return r, nil
}

// CompareTCP compares authz with Envoy's network filters on at least the given
// number of TCP sessions, generated from seed. It stops early after
// maxReportedFailures failures.
func CompareTCP(ctx context.Context, seed uint64, pairs int) (*Report, error) {
	r := newReport()
	for load := uint64(0); r.ComparisonCount < pairs && r.FailureCount < maxReportedFailures; load++ {
		sets, compiled, err := generatePolicySets(^seed, load, true)
		if err != nil {
			return r, err
		}
		g := gen.New(^seed, ^load)
		var sessions []reference.TCPSession
		perSet := min(requestsPerPolicySet, (pairs-r.ComparisonCount)/policySetsPerBatch+1)
		for i, p := range sets {
			for _, request := range g.RandomRequests(p, perSet) {
				sessions = append(sessions,
					reference.TCPSession{PolicySetIndex: i, Conn: g.RandomConn(nil), Request: request})
			}
		}
		outcomes, err := reference.RunTCPSessions(ctx, sets, sessions)
		if err != nil {
			return r, fmt.Errorf("seed %d, load %d: %w", seed, load, err)
		}
		r.PolicySetCount += len(sets)
		for i, s := range sessions {
			view, _ := s.Request.ToAuthzRequest(s.Conn, 0)
			r.recordComparison(sets[s.PolicySetIndex], compiled[s.PolicySetIndex], s.Request, s.Conn, view, outcomes[i])
		}
	}
	return r, nil
}

// generatePolicySets returns a batch of random policy sets to load into Envoy
// together, and the same sets compiled by package authz. Half of the sets are
// generated directly as Envoy RBAC protobufs. The other half are translated
// from random AuthorizationPolicies.
func generatePolicySets(seed, load uint64, network bool) ([]*pair.ChainPolicies, []*pair.CompiledPolicySet, error) {
	var sets []*pair.ChainPolicies
	var compiled []*pair.CompiledPolicySet
	for i := range uint64(policySetsPerBatch) {
		g := gen.New(seed, load*policySetsPerBatch+i)
		var p *pair.ChainPolicies
		origin := "RBAC"
		if i%2 == 0 {
			p = g.RandomRBACPolicySet(network)
		} else {
			origin = "AuthorizationPolicy"
			var err error
			if p, err = g.RandomIstioPolicySet(network); err != nil {
				return nil, nil, fmt.Errorf("seed %d, load %d, set %d: %w", seed, load, i, err)
			}
		}
		p.GeneratedBy = fmt.Sprintf("%s, seed %d, load %d, set %d", origin, seed, load, i)
		c, err := p.Compile()
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", p.GeneratedBy, err)
		}
		sets = append(sets, p)
		compiled = append(compiled, c)
	}
	return sets, compiled, nil
}

func (r *Report) compareRandomRequestsWithEnvoy(
	ctx context.Context, e *reference.Envoy, seed, load uint64, sets []*pair.ChainPolicies,
	compiled []*pair.CompiledPolicySet,
) error {
	g := gen.New(seed, ^load)
	conns := make([]*pair.ConnSettings, connsPerBatch)
	queries := make([][]reference.Query, connsPerBatch)
	for i := range conns {
		conns[i] = g.RandomConn(&pair.EnvoyListeners[g.IntN(len(pair.EnvoyListeners))])
	}
	for i, p := range sets {
		for _, request := range g.RandomRequests(p, requestsPerPolicySet) {
			k := g.IntN(connsPerBatch)
			queries[k] = append(queries[k], reference.Query{PolicySet: i, Request: request})
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentConns)
	for k, c := range conns {
		port := e.Port(c.Listener)
		group.Go(func() error {
			return e.RunQueries(ctx, c, queries[k], func(q reference.Query, reply *reference.Reply) {
				r.compareEnvoyReply(c, port, sets[q.PolicySet], compiled[q.PolicySet], q.Request, reply)
			})
		})
	}
	return group.Wait()
}

// compareEnvoyReply compares Envoy's reply to one HTTP request with authz's
// outcome, and records the result in r.
func (r *Report) compareEnvoyReply(
	c *pair.ConnSettings, port uint16, p *pair.ChainPolicies, compiled *pair.CompiledPolicySet,
	request *pair.Request,
	reply *reference.Reply,
) {
	fail := func(description string) { r.recordFailure(p, request, c, description) }
	view, ok := request.ToAuthzRequest(c, port)
	if reason := reply.MalformedReason(); reason != "" {
		r.withLock(func() { r.MalformedRequestCountByReason[reason]++ })
		return
	}
	if !ok {
		fail("envoy accepted a path that cannot be normalized")
		return
	}
	if mismatch := reply.DiffRequestAttributes(view); mismatch != "" {
		fail(mismatch)
		return
	}
	envoy, err := reply.Outcome()
	if err != nil {
		fail(err.Error())
		return
	}
	r.recordComparison(p, compiled, request, c, view, envoy)
}

// recordComparison compares the outcome of package authz for one policy set and
// request with Envoy's outcome, and updates the statistics in r.
func (r *Report) recordComparison(
	p *pair.ChainPolicies, compiled *pair.CompiledPolicySet, request *pair.Request, c *pair.ConnSettings,
	view *authz.Request,
	envoy pair.ChainResult,
) {
	explain := false
	r.withLock(func() { explain = r.ComparisonCount%8 == 0 })
	exceptions, difference := compareOutcomes(p, compiled, view, envoy, explain)
	if difference != "" {
		r.recordFailure(p, request, c, difference)
	}
	r.withLock(func() {
		r.ComparisonCount++
		if !envoy.Allowed {
			r.DeniedCount++
		}
		for _, f := range envoy.OutcomePerFilter {
			if f.MatchedPolicy != "" || f.ShadowPolicy != "" {
				r.MatchedPolicyCount++
				break
			}
		}
		for e := range oracle.EnvoyDeviationDescriptions {
			if exceptions&e != 0 {
				r.CountsByKnownDeviation[e]++
			}
		}
	})
}

// recordFailure counts an unexplained difference between package authz and
// Envoy. Of consecutive failures for one policy set it keeps only the first,
// because they often have the same cause.
func (r *Report) recordFailure(
	p *pair.ChainPolicies, request *pair.Request, c *pair.ConnSettings, description string,
) {
	r.withLock(func() {
		r.FailureCount++
		if len(r.Failures) < maxReportedFailures &&
			(len(r.Failures) == 0 || r.Failures[len(r.Failures)-1].PolicySet != p) {
			r.Failures = append(r.Failures, MismatchWithEnvoy{p, request, c, description})
		}
	})
}

func (r *Report) withLock(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	f()
}

// String returns a human-readable summary of the report.
func (r *Report) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d pairs with %d sets: %d denied, %d with a policy named; %d differ without a reason\n",
		r.ComparisonCount,
		r.PolicySetCount, r.DeniedCount, r.MatchedPolicyCount, r.FailureCount)
	for e, name := range oracle.EnvoyDeviationDescriptions {
		if n := r.CountsByKnownDeviation[e]; n > 0 {
			fmt.Fprintf(&b, "%8d differ deliberately: %s\n", n, name)
		}
	}
	for reason, n := range r.MalformedRequestCountByReason {
		fmt.Fprintf(&b, "%8d more requests that Envoy's parser rejected: %s\n", n, reason)
	}
	return b.String()
}
