package conformance

import (
	"context"
	"errors"
	"io"
	"net/netip"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A connection without HTTP gets no answer that says 403. A client sees that its tunnel is reset, which also happens where nobody is behind the Service. What
// tells the two apart is when it happens:
//
//	                       nobody is there        policy refuses           policy allows
//	Envoy                  reset at once          reset at the first byte  it carries on
//	this waypoint          reset at once          reset at once            it carries on
//
// So a reset is a refusal if another client of the same port is let through, or if a connection that says nothing stays open. Otherwise only the waypoint
// itself can tell, on its admin port.

// carriesOn is how long a tunnel has to last to count as let through. A waypoint resets it within milliseconds; the way to a cluster may take some hundred.
const minOpenDuration = time.Second

// atOnce is how many connections are watched at the same time: a few, so that waiting for them does not add up. A waypoint takes 100 tunnels on a connection.
const maxConcurrentConns = 16

// firstByte is what the waypoint, and an application that is let be reached, hear. It has to be something, since Envoy asks no policy before. Protocols made of
// lines skip an empty one, and those made of messages wait for the rest.
const probePayload = "\n"

// fate is what becomes of a connection.
type connOutcome int

const (
	connWasReset   connOutcome = iota // by the waypoint, or by the application
	connWasClosed                     // by the application, in order
	connStayedOpen                    // until we ended it
)

// connect opens a connection, says something, and tells what becomes of it.
func (c *Client) probeConnection(ctx context.Context, r *Request, payload string) (connOutcome, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	t, err := c.openTunnel(ctx, r)
	if isRemoteReset(err) { // so soon after the 200 that it was not seen
		return connWasReset, nil
	}
	if err != nil {
		return connWasReset, err
	}
	defer func() { _ = t.Close() }() // it has ended, or has had its time
	end := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, t)
		end <- err
	}()
	_, _ = io.WriteString(t, payload) // an error shows in reading
	select {
	case err := <-end:
		if isRemoteReset(err) {
			return connWasReset, nil
		}
		return connWasClosed, err
	case <-time.After(minOpenDuration):
	}
	_ = t.CloseWrite() // so that the application sees an end, and no reset
	select {
	case <-end: //nolint:errcheck // how it ends says nothing: it has lasted
	case <-time.After(minOpenDuration):
	}
	return connStayedOpen, nil
}

func isRemoteReset(err error) bool {
	var r *message.ResetError
	return errors.As(err, &r) && r.Remote
}

// judgeFate gives the verdict on a connection, or leaves it to settle.
func (r *Result) recordConnOutcome(f connOutcome) {
	switch {
	case f == connWasReset:
		r.connReset = true
	case r.Allowed:
		r.Outcome = Agrees
	default:
		r.Outcome, r.Got = Differs, "the connection was allowed"
	}
}

// judgeReset takes a reset for a refusal.
func (r *Result) recordDenial() {
	if r.Outcome, r.Got = Agrees, ""; r.Allowed {
		r.Outcome, r.Got = Differs, "the connection was denied"
	}
}

// settle gives the verdicts on connections that were reset, as far as they tell whose doing it was.
func (c *Client) classifyResets(ctx context.Context, all []Result) {
	hasEndpoint := map[netip.AddrPort]bool{} // is behind a port
	for i := range all {
		if r := &all[i]; r.Query.TCP && (r.Outcome == Agrees || r.Outcome == Differs) {
			hasEndpoint[r.Address] = true
		}
	}
	var unknown []*Request
	for i := range all {
		if _, known := hasEndpoint[all[i].Address]; all[i].connReset && !known {
			hasEndpoint[all[i].Address] = false
			unknown = append(unknown, &all[i].Request)
		}
	}
	staysOpen := make([]bool, len(unknown)) // when nothing is said
	connections := newLimitedGroup()
	for i, r := range unknown {
		connections.Go(func() {
			f, err := c.probeConnection(ctx, r, "")
			staysOpen[i] = err == nil && f == connStayedOpen
		})
	}
	connections.Wait()
	for i, r := range unknown {
		hasEndpoint[r.Address] = staysOpen[i]
	}
	for i := range all {
		switch r := &all[i]; {
		case !r.connReset:
		case hasEndpoint[r.Address]:
			r.recordDenial()
		default:
			r.Outcome, r.Got = NotTried, "the waypoint resets every connection to this port, which also happens when "+
				"the Service has no endpoints"
		}
	}
}

// group runs functions, atOnce at a time.
type limitedGroup struct {
	sync.WaitGroup
	slots chan struct{}
}

func newLimitedGroup() *limitedGroup {
	return &limitedGroup{slots: make(chan struct{}, maxConcurrentConns)}
}

// Go waits for room and starts f.
func (g *limitedGroup) Go(f func()) {
	g.slots <- struct{}{}
	g.WaitGroup.Go(func() {
		defer func() { <-g.slots }()
		f()
	})
}
