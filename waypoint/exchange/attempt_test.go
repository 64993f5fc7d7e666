package exchange

import (
	"context"
	"errors"
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
)

// The record lists the earlier attempts that have had a connection, each once.
func TestEarlierConnections(t *testing.T) {
	a := &attempt{env: &Env{Peer: func(*compiled.Endpoint, *hbone.Told) *telemetry.Peer { return nil }}}
	a.recordEndpoint(&compiled.Endpoint{Display: "first"})
	a.rec.Link = &telemetry.Link{ID: 12}
	a.recordEndpoint(&compiled.Endpoint{Display: "unreachable"})
	a.recordEndpoint(&compiled.Endpoint{Display: "last"})
	if r := &a.rec; r.EarlierHosts != "first," || r.EarlierLinks != "12," || r.UpstreamHost != "last" || r.Link != nil {
		t.Errorf("hosts %q, connections %q, then %s on %v", r.EarlierHosts, r.EarlierLinks, r.UpstreamHost, r.Link)
	}
}

// No endpoint is dialled for a client that has gone.
func TestNoConnectionForNobody(t *testing.T) {
	a := &attempt{}
	a.leave(&message.ResetError{})
	if _, err := a.dial(nil, message.HTTP2); !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
}

// A head without a body is sent at once, and so is that of an upgrade, whose bytes wait for the answer.
func TestHeadIsSentAtOnce(t *testing.T) {
	for _, upgrade := range []string{"", "websocket"} {
		up := &noting{}
		a := &attempt{route: &route.Route{}}
		a.lease.Stream, a.body.none, a.req.Upgrade = up, upgrade == "", upgrade
		if f := a.send(); f != nil || up.String() != "(head)(flush)" || a.sentAfter() == 0 {
			t.Errorf("upgrade %q: %s, %+v", upgrade, up.String(), f)
		}
	}
}

// The stream of a request that its protocol refuses is given up.
func TestUnsendableRequestIsReset(t *testing.T) {
	a, up := &attempt{}, &noting{}
	a.lease.Stream = up
	if f := a.unsent(errors.New("no such head")); f == nil || f.ending != unsendable || up.String() != "(reset)" {
		t.Errorf("%s, %+v", up.String(), f)
	}
}

// unanswered is an endpoint's stream that ends before a head.
type unanswered struct{ noting }

func (*unanswered) ReadHead(*message.Head) (bool, error) { return false, io.EOF }

// A stream without an answer is given up, and the failure names its endpoint.
func TestNoAnswerNamesTheEndpoint(t *testing.T) {
	a, up, host := &attempt{}, &unanswered{}, &cluster.Host{}
	a.lease.Stream, a.lease.Host = up, host
	a.leave(&message.ResetError{})
	if _, f := a.receive(); f == nil || f.host != host || !errors.Is(f.err, io.EOF) || up.String() != "(reset)" {
		t.Errorf("%s, %+v", up.String(), f)
	}
}

// What an error of the endpoint's stream means, and whether it may be a kept connection that has just run out.
func TestHowAStreamWasCut(t *testing.T) {
	for _, c := range []struct {
		err         error
		fresh, gone bool
		passed      *ending
		want        *ending
		stale       bool
	}{
		{err: &message.ResetError{Code: message.RefusedStream, Remote: true}, want: refusedStream},
		{err: &message.ResetError{Code: message.Cancel, Remote: true}, want: remoteReset},
		{err: &message.ResetError{Code: message.Cancel}, want: localReset},
		{err: &message.ResetError{Code: message.Cancel, Lost: true}, want: terminated, stale: true},
		{err: io.EOF, want: terminated, stale: true},
		{err: io.EOF, fresh: true, want: terminated},
		{err: io.ErrUnexpectedEOF, want: terminated},
		{err: io.EOF, gone: true, want: given},
		{err: io.EOF, gone: true, passed: routeTimeout, want: routeTimeout},
	} {
		a := &attempt{}
		if a.lease.Stream, a.lease.Fresh, a.passed = (idleStream{version: message.HTTP2}), c.fresh, c.passed; c.gone {
			a.leave(&message.ResetError{})
		}
		if f := a.cut(c.err); f.ending != c.want || f.stale != c.stale {
			t.Errorf("%+v: %+v", c, f)
		}
	}
}
