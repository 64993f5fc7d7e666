package conformance

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A denied TCP connection gets no 403 response. The client only sees that its
// tunnel is reset, which also happens when the Service has no endpoints. The
// timing of the reset can distinguish the two cases:
//
//	            no endpoints     policy denies         policy allows
//	Envoy       immediate reset  reset at first byte   stays open
//	gowaypoint  immediate reset  immediate reset       stays open
//
// A reset is therefore a denial if another client of the same port is allowed,
// or if a connection that sends no data stays open. Otherwise, only the
// waypoint's admin port can reveal the decision.

// maxWaitForTCPDenial is how long a tunnel must stay open to count as allowed.
// A waypoint resets a denied tunnel within milliseconds, but the network path
// to a cluster can add several hundred.
const maxWaitForTCPDenial = time.Second

// maxConcurrentConns is the number of Services and TCP connections that are
// tested at a time, so that the waits overlap. Their tunnels stay below the 100
// that a waypoint accepts on one HBONE connection.
const maxConcurrentConns = 16

// tlsRecordHeaderBytes is how much a proxy reads to tell TLS from other data.
const tlsRecordHeaderBytes = 5

// probePayload returns the data that is sent on a TCP test connection, and that
// the application receives if the connection is allowed. Some data is required
// because Envoy evaluates no policy before the first byte, or before it knows
// whether the client speaks TLS. A newline is harmless: line-based protocols skip
// an empty line, and message-based protocols wait for more data.
func (r *Request) probePayload() string {
	if r.isInspected {
		return strings.Repeat("\n", tlsRecordHeaderBytes)
	}
	return "\n"
}

// A connOutcome describes how a TCP test connection ended.
type connOutcome int

const (
	connWasReset   connOutcome = iota // by the waypoint or the application
	connWasClosed                     // gracefully, by the application
	connStayedOpen                    // until the client closed it
)

// probeTCPTunnel opens a TCP tunnel for r, sends payload, and returns how the
// connection ended.
func (c *Client) probeTCPTunnel(ctx context.Context, r *Request, payload string) (connOutcome, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	t, err := c.openTunnel(ctx, r)
	// The reset followed the CONNECT's 200 so quickly that the 200 was not
	// seen.
	if isRemoteReset(err) {
		return connWasReset, nil
	}
	// Without an endpoint, Envoy may close its internal connection before it responds.
	refusal, isRefused := errors.AsType[*hbone.StatusError](err)
	if isRefused && refusal.Status == http.StatusServiceUnavailable && r.lacksPods {
		return connWasReset, nil
	}
	if err != nil {
		return connWasReset, err
	}
	defer func() { _ = t.Close() }() // the outcome is already known
	end := make(chan error, 1)
	go func() {
		_, err := io.Copy(io.Discard, t)
		end <- err
	}()
	_, _ = io.WriteString(t, payload) // any error shows up in the read
	select {
	case err := <-end:
		if isRemoteReset(err) {
			return connWasReset, nil
		}
		return connWasClosed, err
	case <-time.After(maxWaitForTCPDenial):
	}
	_ = t.CloseWrite() // the application sees EOF, not a reset
	select {
	case <-end: //nolint:errcheck // already allowed, however it ends
	case <-time.After(maxWaitForTCPDenial):
	}
	return connStayedOpen, nil
}

func isRemoteReset(err error) bool {
	var r *message.ResetError
	return errors.As(err, &r) && r.ResetByPeer
}

// recordConnOutcome sets the result of a TCP test from the outcome f of its
// connection. A connection that stayed open or was closed normally counts as
// allowed. A reset may or may not be a denial, so it only sets r.connReset.
// classifyConnectionResets decides those cases later.
func (r *Result) recordConnOutcome(f connOutcome) {
	r.connReset = f == connWasReset
	if !r.connReset {
		r.recordDecision(true, "the connection was allowed")
	}
}

// recordDenial records that a policy denied the TCP test connection.
func (r *Result) recordDenial() { r.recordDecision(false, "the connection was denied") }

// backend returns a key that is equal for requests with the same endpoints. The
// matrix's TCP ports share one pod.
func (r *Request) backend() netip.AddrPort {
	if r.Feature != "" {
		return netip.AddrPort{}
	}
	return r.ServiceAddr
}

// classifyConnectionResets sets the outcome of each test connection that was
// reset. A reset counts as a denial if the port is known to have an endpoint.
// Otherwise the outcome is [OutcomeUnknown].
func (c *Client) classifyConnectionResets(ctx context.Context, all []Result) {
	hasEndpoint := map[netip.AddrPort]bool{}
	for i := range all {
		r := &all[i]
		showsDecision := r.Outcome == OutcomeAsExpected || r.Outcome == OutcomeMismatch
		if r.Query.IsTCPConnection && showsDecision {
			hasEndpoint[r.backend()] = true
		}
	}
	var unknown []*Request
	for i := range all {
		if _, known := hasEndpoint[all[i].backend()]; all[i].connReset && !known {
			hasEndpoint[all[i].backend()] = false
			unknown = append(unknown, &all[i].Request)
		}
	}
	staysOpen := make([]bool, len(unknown)) // when no data is sent
	connections := newBoundedWaitGroup()
	for i, r := range unknown {
		connections.Go(func() {
			f, err := c.probeTCPTunnel(ctx, r, "")
			staysOpen[i] = err == nil && f == connStayedOpen
		})
	}
	connections.Wait()
	waitsForData := map[netip.AddrPort]bool{}
	for i, r := range unknown {
		waitsForData[r.backend()] = staysOpen[i]
	}
	for i := range all {
		r := &all[i]
		// A proxy that looks for TLS waits for data even if there is no endpoint.
		mayLackEndpoint := r.isInspected && r.ExpectAllowed
		switch {
		case !r.connReset:
		case hasEndpoint[r.backend()], waitsForData[r.backend()] && !mayLackEndpoint:
			r.recordDenial()
		default:
			r.Outcome = OutcomeUnknown
			r.Explanation = "the waypoint resets every connection to this port, which also happens when the Service has no endpoints"
		}
	}
}

// A boundedWaitGroup is a WaitGroup that runs at most maxConcurrentConns
// functions at a time.
type boundedWaitGroup struct {
	sync.WaitGroup
	slots chan struct{}
}

func newBoundedWaitGroup() *boundedWaitGroup {
	return &boundedWaitGroup{slots: make(chan struct{}, maxConcurrentConns)}
}

// Go waits for a free slot and then calls f in a new goroutine.
func (g *boundedWaitGroup) Go(f func()) {
	g.slots <- struct{}{}
	g.WaitGroup.Go(func() {
		defer func() { <-g.slots }()
		f()
	})
}
