package differential

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/e2e/differential/gen"
	"github.com/gowaypoint/gowaypoint/e2e/differential/oracle"
	"github.com/gowaypoint/gowaypoint/e2e/differential/pair"
	"github.com/gowaypoint/gowaypoint/e2e/differential/reference"
)

const (
	setsPerLoad        = 400 // sets per Envoy route configuration
	requestsPerSet     = 50
	connsPerLoad       = 32 // with random addresses and listeners
	maxConcurrentConns = 16 // Envoy has a single worker
)

// A Failure is a pair for which authz and Envoy differ in a way that no
// exception explains.
type Failure struct {
	Set         *pair.Set
	Request     *pair.Request
	Conn        *pair.Conn
	Description string
}

// A Report holds the statistics and failures of a differential run.
type Report struct {
	Pairs, Sets int
	// Denied is the number of pairs that Envoy denied. WithMatchedPolicy is the
	// number for which it named a matching policy.
	Denied, WithMatchedPolicy int
	// Malformed counts the requests that Envoy rejected before they reached its
	// filters, by Envoy's reason.
	Malformed map[string]int
	// DeliberateDifferences counts the pairs whose difference is explained, by
	// exception.
	DeliberateDifferences map[oracle.Exception]int
	// Failures holds the first few failures. FailureCount is the total number.
	Failures     []Failure
	FailureCount int

	mu sync.Mutex
}

func newReport() *Report {
	return &Report{Malformed: map[string]int{}, DeliberateDifferences: map[oracle.Exception]int{}}
}

// maxFailures is the number of failures that a report keeps.
const maxFailures = 8

// CompareHTTP compares authz with e on at least the given number of HTTP pairs,
// generated from seed. It stops early after maxFailures failures.
func CompareHTTP(ctx context.Context, e *reference.Envoy, seed uint64, pairs int) (*Report, error) {
	r := newReport()
	for load := uint64(0); r.Pairs < pairs && r.FailureCount < maxFailures; load++ {
		sets, compiled, err := generateSets(seed, load, false)
		if err != nil {
			return r, err
		}
		if err := e.Load(ctx, sets); err != nil {
			return r, fmt.Errorf("seed %d, load %d: %w", seed, load, err)
		}
		r.Sets += len(sets)
		if err := r.runLoad(ctx, e, seed, load, sets, compiled); err != nil {
			return r, err
		}
	}
	return r, nil
}

// CompareTCP compares authz with Envoy's network filters on at least the given
// number of TCP sessions, generated from seed. It stops early after maxFailures
// failures.
func CompareTCP(ctx context.Context, seed uint64, pairs int) (*Report, error) {
	r := newReport()
	for load := uint64(0); r.Pairs < pairs && r.FailureCount < maxFailures; load++ {
		sets, compiled, err := generateSets(^seed, load, true)
		if err != nil {
			return r, err
		}
		w := gen.New(^seed, ^load)
		var sessions []reference.Session
		perSet := min(requestsPerSet, (pairs-r.Pairs)/setsPerLoad+1)
		for i, s := range sets {
			for _, request := range w.Requests(s, perSet) {
				sessions = append(sessions, reference.Session{SetIndex: i, Conn: w.Conn(nil), Request: request})
			}
		}
		outcomes, err := reference.RunTCPSessions(ctx, sets, sessions)
		if err != nil {
			return r, fmt.Errorf("seed %d, load %d: %w", seed, load, err)
		}
		r.Sets += len(sets)
		for i, s := range sessions {
			view, _ := s.Request.View(s.Conn, 0)
			r.recordPair(sets[s.SetIndex], compiled[s.SetIndex], s.Request, s.Conn, view, outcomes[i])
		}
	}
	return r, nil
}

// generateSets generates and compiles the policy sets for one Envoy
// configuration. Half are raw RBAC protobufs, and half are translated from
// AuthorizationPolicy objects.
func generateSets(seed, load uint64, network bool) ([]*pair.Set, []*pair.CompiledSet, error) {
	var sets []*pair.Set
	var compiled []*pair.CompiledSet
	for i := range uint64(setsPerLoad) {
		w := gen.New(seed, load*setsPerLoad+i)
		var s *pair.Set
		origin := "RBAC"
		if i%2 == 0 {
			s = w.RawSet(network)
		} else {
			origin = "AuthorizationPolicy"
			var err error
			if s, err = w.IstioSet(network); err != nil {
				return nil, nil, fmt.Errorf("seed %d, load %d, set %d: %w", seed, load, i, err)
			}
		}
		s.Origin = fmt.Sprintf("%s, seed %d, load %d, set %d", origin, seed, load, i)
		c, err := s.Compile()
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", s.Origin, err)
		}
		sets, compiled = append(sets, s), append(compiled, c)
	}
	return sets, compiled, nil
}

func (r *Report) runLoad(
	ctx context.Context, e *reference.Envoy, seed, load uint64, sets []*pair.Set, compiled []*pair.CompiledSet,
) error {
	w := gen.New(seed, ^load)
	conns := make([]*pair.Conn, connsPerLoad)
	queries := make([][]reference.Query, connsPerLoad)
	for i := range conns {
		conns[i] = w.Conn(&pair.Listeners[w.IntN(len(pair.Listeners))])
	}
	for i, s := range sets {
		for _, request := range w.Requests(s, requestsPerSet) {
			k := w.IntN(connsPerLoad)
			queries[k] = append(queries[k], reference.Query{SetIndex: i, Request: request})
		}
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxConcurrentConns)
	for k, c := range conns {
		port := e.Port(c.Listener)
		group.Go(func() error {
			return e.RunQueries(ctx, c, queries[k], func(q reference.Query, reply *reference.Reply) {
				r.checkReply(c, port, sets[q.SetIndex], compiled[q.SetIndex], q.Request, reply)
			})
		})
	}
	return group.Wait()
}

// checkReply compares Envoy's reply to one HTTP request with authz's outcome,
// and records the result in r.
func (r *Report) checkReply(
	c *pair.Conn, port uint16, s *pair.Set, compiled *pair.CompiledSet, request *pair.Request, reply *reference.Reply,
) {
	fail := func(description string) { r.recordFailure(s, request, c, description) }
	view, ok := request.View(c, port)
	if reason := reply.MalformedReason(); reason != "" {
		r.withLock(func() { r.Malformed[reason]++ })
		return
	}
	if !ok {
		fail("envoy takes a path that cannot be normalised")
		return
	}
	if mismatch := reply.DiffView(view); mismatch != "" {
		fail(mismatch)
		return
	}
	envoy, err := reply.Outcome()
	if err != nil {
		fail(err.Error())
		return
	}
	r.recordPair(s, compiled, request, c, view, envoy)
}

// recordPair compares authz's outcome for one pair with the outcome envoy, and
// updates the statistics in r.
func (r *Report) recordPair(
	s *pair.Set, compiled *pair.CompiledSet, request *pair.Request, c *pair.Conn, view *authz.Request,
	envoy pair.Outcome,
) {
	explain := false
	r.withLock(func() { explain = r.Pairs%8 == 0 })
	exceptions, difference := compareOutcomes(s, compiled, view, envoy, explain)
	if difference != "" {
		r.recordFailure(s, request, c, difference)
	}
	r.withLock(func() {
		r.Pairs++
		if !envoy.Allowed {
			r.Denied++
		}
		for _, f := range envoy.Filters {
			if f.Policy != "" || f.ShadowPolicy != "" {
				r.WithMatchedPolicy++
				break
			}
		}
		for e := range oracle.ExceptionNames {
			if exceptions&e != 0 {
				r.DeliberateDifferences[e]++
			}
		}
	})
}

// recordFailure counts a failure. It keeps only the first of consecutive
// failures for one set, because they often have the same cause.
func (r *Report) recordFailure(s *pair.Set, request *pair.Request, c *pair.Conn, description string) {
	r.withLock(func() {
		if r.FailureCount++; len(r.Failures) < maxFailures &&
			(len(r.Failures) == 0 || r.Failures[len(r.Failures)-1].Set != s) {
			r.Failures = append(r.Failures, Failure{s, request, c, description})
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
	fmt.Fprintf(&b, "%d pairs with %d sets: %d denied, %d with a policy named; %d differ without a reason\n", r.Pairs,
		r.Sets, r.Denied, r.WithMatchedPolicy, r.FailureCount)
	for e, name := range oracle.ExceptionNames {
		if n := r.DeliberateDifferences[e]; n > 0 {
			fmt.Fprintf(&b, "%8d differ deliberately: %s\n", n, name)
		}
	}
	for reason, n := range r.Malformed {
		fmt.Fprintf(&b, "%8d more requests that Envoy's parser refused: %s\n", n, reason)
	}
	return b.String()
}
