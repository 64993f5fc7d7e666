package conformance

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Outcome of a request.
type Outcome string

// The outcomes.
const (
	Agrees   Outcome = "agrees"    // the waypoint decides as the policies say
	Differs  Outcome = "differs"   // it does not
	NotTried Outcome = "not tried" // the client's certificate cannot be had, or no policy was asked
	Failed   Outcome = "failed"    // there was no answer
)

// Result is what came of a request.
type Result struct {
	Request
	Outcome Outcome `json:"outcome"`
	Status  int     `json:"status,omitempty"`
	Got     string  `json:"got,omitempty"` // in words, where Outcome is not Agrees

	connReset bool // a connection without HTTP
}

// DefaultPerSecond is a pace that no waypoint notices.
const DefaultPerSecond = 20

// Run sends the requests of a plan, so many in a second. It ends early with the context.
func Run(ctx context.Context, p *Plan, c *Client, perSecond float64) ([]Result, error) {
	if perSecond <= 0 {
		perSecond = DefaultPerSecond
	}
	pace := time.NewTicker(time.Duration(float64(time.Second) / perSecond))
	defer pace.Stop()
	all := make([]Result, len(p.Requests))
	missing := map[string]error{} // identities that cannot be had
	connections := newLimitedGroup()
	defer connections.Wait()
	for i := range p.Requests {
		r := &all[i]
		r.Request = p.Requests[i]
		id := r.Query.Identity()
		if missing[id] == nil {
			select {
			case <-ctx.Done():
				return all[:i], context.Cause(ctx)
			case <-pace.C:
			}
			if _, err := c.connFor(ctx, id); errors.Is(err, ErrIdentityUnavailable) {
				missing[id] = err
			}
		}
		switch {
		case missing[id] != nil:
			r.Outcome, r.Got = NotTried, missing[id].Error()
		case r.Query.TCP: // it takes a while to see that nothing happens
			connections.Go(func() {
				f, err := c.probeConnection(ctx, &r.Request, probePayload)
				r.finish(err, func() { r.recordConnOutcome(f) })
			})
		default:
			a, err := c.sendRequest(ctx, &r.Request)
			r.finish(err, func() { r.recordResponse(a) })
		}
	}
	connections.Wait()
	c.classifyResets(ctx, all)
	return all, nil
}

// done judges what came, if anything did.
func (r *Result) finish(err error, record func()) {
	if err != nil {
		r.Outcome, r.Got = Failed, err.Error()
		return
	}
	record()
}

func (r *Result) recordResponse(a *response) {
	r.Status = a.status
	switch {
	case a.isRejectedBeforePolicy():
		r.Outcome, r.Got = NotTried,
			fmt.Sprintf("the waypoint rejects them with status %d before evaluating policies", a.status)
	case a.isPolicyDenial() == !r.Allowed:
		r.Outcome = Agrees
	case r.Allowed:
		r.Outcome, r.Got = Differs, "the request was denied by a policy"
	default:
		r.Outcome, r.Got = Differs, fmt.Sprintf("the request was allowed (status %d)", a.status)
	}
}
