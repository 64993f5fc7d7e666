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
	setsPerLoad        = 400 // one route configuration of Envoy's
	requestsPerSet     = 50
	connsPerLoad       = 32 // each of other addresses, to one of the listeners
	maxConcurrentConns = 16 // connections at a time; Envoy has one worker
)

// Failure is a pair on which authz and Envoy differ, without a deliberate reason.
type Failure struct {
	Set         *pair.Set
	Request     *pair.Request
	Conn        *pair.Conn
	Description string
}

// Report counts pairs.
type Report struct {
	Pairs, Sets int
	// Denied and Named count the pairs that Envoy denied, and those for which it named a policy.
	Denied, WithMatchedPolicy int
	// Malformed counts, by Envoy's reason, the requests that it did not let come to its filters.
	Malformed map[string]int
	// Explained counts pairs with a deliberate difference.
	DeliberateDifferences map[oracle.Exception]int
	// Failures are the first that were met; Failed is how many there were.
	Failures     []Failure
	FailureCount int

	mu sync.Mutex
}

func newReport() *Report {
	return &Report{Malformed: map[string]int{}, DeliberateDifferences: map[oracle.Exception]int{}}
}

// keep is how many failures a report has.
const maxFailures = 8

// HTTP compares pairs over HTTP, at least as many as asked for.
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

// TCP compares TCP sessions with network filters, at least as many as asked for.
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

// makeSets makes the sets of one load: half of them by each generator.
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

// check compares one pair.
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

// compare counts a pair of which Envoy's answer is known.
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

// fail keeps one failure of a set, since they are often the same.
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

// String is a few lines for people.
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
