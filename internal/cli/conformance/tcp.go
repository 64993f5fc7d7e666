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
const carriesOn = time.Second

// atOnce is how many connections are watched at the same time: a few, so that waiting for them does not add up. A waypoint takes 100 tunnels on a connection.
const atOnce = 16

// firstByte is what the waypoint, and an application that is let be reached, hear. It has to be something, since Envoy asks no policy before. Protocols made of
// lines skip an empty one, and those made of messages wait for the rest.
const firstByte = "\n"

// fate is what becomes of a connection.
type fate int

const (
	reset  fate = iota // by the waypoint, or by the application
	ended              // by the application, in order
	lasted             // until we ended it
)

// connect opens a connection, says something, and tells what becomes of it.
func (c *Client) connect(ctx context.Context, r *Request, says string) (fate, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	t, err := c.tunnel(ctx, r)
	if wasReset(err) { // so soon after the 200 that it was not seen
		return reset, nil
	}
	if err != nil {
		return reset, err
	}
	defer func() { _ = t.Close() }() // it has ended, or has had its time
	end := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, t)
		end <- err
	}()
	_, _ = io.WriteString(t, says) // an error shows in reading
	select {
	case err := <-end:
		if wasReset(err) {
			return reset, nil
		}
		return ended, err
	case <-time.After(carriesOn):
	}
	_ = t.CloseWrite() // so that the application sees an end, and no reset
	select {
	case <-end: //nolint:errcheck // how it ends says nothing: it has lasted
	case <-time.After(carriesOn):
	}
	return lasted, nil
}

func wasReset(err error) bool {
	var r *message.ResetError
	return errors.As(err, &r) && r.Remote
}

// judgeFate gives the verdict on a connection, or leaves it to settle.
func (r *Result) judgeFate(f fate) {
	switch {
	case f == reset:
		r.reset = true
	case r.Allowed:
		r.Outcome = Agrees
	default:
		r.Outcome, r.Got = Differs, "the connection was allowed"
	}
}

// judgeReset takes a reset for a refusal.
func (r *Result) judgeReset() {
	if r.Outcome, r.Got = Agrees, ""; r.Allowed {
		r.Outcome, r.Got = Differs, "the connection was denied"
	}
}

// settle gives the verdicts on connections that were reset, as far as they tell whose doing it was.
func (c *Client) settle(ctx context.Context, all []Result) {
	somebody := map[netip.AddrPort]bool{} // is behind a port
	for i := range all {
		if r := &all[i]; r.Query.TCP && (r.Outcome == Agrees || r.Outcome == Differs) {
			somebody[r.Address] = true
		}
	}
	var unknown []*Request
	for i := range all {
		if _, known := somebody[all[i].Address]; all[i].reset && !known {
			somebody[all[i].Address] = false
			unknown = append(unknown, &all[i].Request)
		}
	}
	lasts := make([]bool, len(unknown)) // when nothing is said
	connections := newGroup()
	for i, r := range unknown {
		connections.Go(func() {
			f, err := c.connect(ctx, r, "")
			lasts[i] = err == nil && f == lasted
		})
	}
	connections.Wait()
	for i, r := range unknown {
		somebody[r.Address] = lasts[i]
	}
	for i := range all {
		switch r := &all[i]; {
		case !r.reset:
		case somebody[r.Address]:
			r.judgeReset()
		default:
			r.Outcome, r.Got = NotTried, "the waypoint resets every connection to this port, which also happens when "+
				"the Service has no endpoints"
		}
	}
}

// group runs functions, atOnce at a time.
type group struct {
	sync.WaitGroup
	room chan struct{}
}

func newGroup() *group { return &group{room: make(chan struct{}, atOnce)} }

// Go waits for room and starts f.
func (g *group) Go(f func()) {
	g.room <- struct{}{}
	g.WaitGroup.Go(func() {
		defer func() { <-g.room }()
		f()
	})
}
