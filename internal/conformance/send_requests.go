package conformance

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"
)

// An Outcome classifies the result of a test request.
type Outcome string

// These are the possible outcomes of a test request.
const (
	OutcomeAsExpected Outcome = "agrees"    // the decision matches the policies
	OutcomeMismatch   Outcome = "differs"   // the decision differs from the policies
	OutcomeUnknown    Outcome = "unknown"   // the response shows neither decision
	OutcomeNotTried   Outcome = "not tried" // no client certificate was available
	OutcomeFailed     Outcome = "failed"    // no response was received
)

// A Result is the outcome of sending one Request.
type Result struct {
	Request
	Outcome     Outcome `json:"outcome"`
	HTTPStatus  int     `json:"status,omitempty"`
	Explanation string  `json:"got,omitempty"` // explanation, unless every decision was as expected
	// Varied is true if the decision differed at first, and agreed in a repeat.
	Varied bool `json:"varied,omitempty"`

	connReset      bool
	isRateLimited  bool
	isFromUpstream bool // the response is known to be the application's
	// isExplained is true if the decision is unknown, as it would be on a correct
	// waypoint; see [explainUnknownDecisions].
	isExplained bool
}

// DefaultRequestsPerSecond is the default number of requests per second. It is
// low enough not to affect a waypoint.
const DefaultRequestsPerSecond = 20

// Run sends the requests of p through c, at perSecond requests per second, and
// returns their results. If perSecond is not positive, Run uses
// [DefaultRequestsPerSecond]. If ctx is canceled, Run returns an error.
//
// A Service's HTTP requests are sent in order. Several Services are tested at a
// time, so that their tunnels share each client's HBONE connection.
func Run(ctx context.Context, p *TestRequestPlan, c *Client, perSecond float64) ([]Result, error) {
	if perSecond <= 0 {
		perSecond = DefaultRequestsPerSecond
	}
	pace := time.NewTicker(max(time.Duration(float64(time.Second)/perSecond), 1))
	defer pace.Stop()
	defer c.Close() // a repeat starts as the first run did
	all := make([]Result, len(p.Requests))
	var batches [][]*Result
	for i, r := range p.Requests {
		all[i].Request = r
		// It takes a while to see that a connection stays open, so none waits for another.
		if i == 0 || r.Service != all[i-1].Service || r.Query.IsTCPConnection {
			batches = append(batches, nil)
		}
		batches[len(batches)-1] = append(batches[len(batches)-1], &all[i])
	}
	var mu sync.Mutex
	done := 0
	workers := newBoundedWaitGroup()
	for _, batch := range batches {
		workers.Go(func() {
			s := &session{client: c, conns: map[string]*http.ClientConn{}}
			defer s.close()
			for _, r := range batch {
				select {
				case <-ctx.Done():
					return
				case <-pace.C:
				}
				s.test(ctx, r)
				mu.Lock()
				done++
				if c.Progress != nil {
					c.Progress(done, len(all))
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()
	c.classifyConnectionResets(ctx, all)
	return all, context.Cause(ctx)
}

// test sends the request of r and records its outcome.
func (s *session) test(ctx context.Context, r *Result) {
	// The wait for a certificate does not count toward the request's timeout.
	_, err := s.client.connFor(ctx, r.Query.Identity())
	if err == nil && r.Query.IsTCPConnection {
		var end connOutcome
		if end, err = s.client.probeTCPTunnel(ctx, &r.Request, r.probePayload()); err == nil {
			r.recordConnOutcome(end)
		}
	} else if err == nil {
		err = s.send(ctx, r)
	}
	if err == nil {
		return
	}
	r.Explanation = err.Error()
	r.Outcome = OutcomeFailed
	if errors.Is(err, ErrIdentityUnavailable) {
		r.Outcome = OutcomeNotTried
	}
}

const (
	// repeats is how often a request that differed must then agree, so that an
	// intermittent fault is unlikely to pass.
	repeats = 3
	// repeatDelay is longer than istiod usually takes to push a change.
	repeatDelay = 2 * time.Second
)

// RunAndRepeat calls run with p, and again for the Services where a decision
// differed. Such a request passes only if all of its repeats do, and no other
// request to the Service differs in them. The other requests are repeated too,
// because a wrong decision may depend on those before it.
func RunAndRepeat(
	ctx context.Context, p *TestRequestPlan, run func(*TestRequestPlan) ([]Result, error),
) ([]Result, error) {
	all, err := run(p)
	if err != nil {
		return nil, err
	}
	var open []*Result
	for i := range all {
		if all[i].Outcome == OutcomeMismatch {
			open = append(open, &all[i])
		}
	}
	for round := 1; round <= repeats && len(open) > 0; round++ {
		select {
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		case <-time.After(repeatDelay):
		}
		services := map[string]bool{}
		for _, r := range open {
			services[r.Service] = true
		}
		results, err := run(&TestRequestPlan{
			Requests: slices.DeleteFunc(slices.Clone(p.Requests), func(r Request) bool { return !services[r.Service] }),
		})
		if err != nil {
			return nil, err
		}
		agrees := map[string]bool{}
		for _, r := range results {
			agrees[r.Service+r.ID] = r.Outcome == OutcomeAsExpected
			if r.Outcome == OutcomeMismatch {
				delete(services, r.Service)
			}
		}
		var agreed []*Result
		for _, r := range open {
			if agrees[r.Service+r.ID] && services[r.Service] {
				r.Varied = true
				agreed = append(agreed, r)
			} else if r.Varied {
				r.Explanation += fmt.Sprintf("; the results varied: %d of %d repeats agreed", round-1, round)
			}
		}
		open = agreed
	}
	for _, r := range open {
		r.Outcome = OutcomeAsExpected
		r.Explanation += fmt.Sprintf(" at first; the results varied: all %d repeats agreed", repeats)
	}
	return all, nil
}

// recordDecision compares the waypoint's decision with the expected one. The
// explanation is kept if they differ.
func (r *Result) recordDecision(allowed bool, explanation string) {
	r.Outcome = OutcomeAsExpected
	r.Explanation = ""
	isSaferDenial := r.mayDeny && !allowed
	if allowed != r.ExpectAllowed && !isSaferDenial {
		r.Outcome = OutcomeMismatch
		r.Explanation = explanation
	}
}
