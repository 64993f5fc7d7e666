package exchange

import (
	"context"
	"errors"
	"io"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/route"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestTelemetryListsEarlierAttempts verifies that the telemetry record of a
// retried request lists each earlier attempt that had an upstream connection
// exactly once.
func TestTelemetryListsEarlierAttempts(t *testing.T) {
	fo := &forwarder{
		forwardState: forwardState{
			proxy: &Proxy{LookupPeer: func(*compiled.Endpoint, *hbone.PeerInfo) *telemetry.Peer { return nil }},
		},
	}
	fo.recordEndpoint(&compiled.Endpoint{DisplayName: "first"})
	fo.rec.Link = &telemetry.UpstreamConn{ID: 12}
	fo.recordEndpoint(&compiled.Endpoint{DisplayName: "unreachable"})
	fo.recordEndpoint(&compiled.Endpoint{DisplayName: "last"})
	if fo.rec.EarlierHosts != "first," {
		t.Errorf(`EarlierHosts = %q, want "first,"`, fo.rec.EarlierHosts)
	}
	if fo.rec.EarlierLinks != "12," {
		t.Errorf(`EarlierLinks = %q, want "12,"`, fo.rec.EarlierLinks)
	}
	if fo.rec.UpstreamHost != "last" {
		t.Errorf(`UpstreamHost = %q, want "last"`, fo.rec.UpstreamHost)
	}
	if fo.rec.Link != nil {
		t.Errorf("Link = %+v, want nil", fo.rec.Link)
	}
}

func TestDialSkippedAfterClientAbort(t *testing.T) {
	fo := &forwarder{}
	fo.deadlines.onDownstreamReset(&message.ResetError{})
	if _, err := fo.dial(nil, message.HTTP2); !errors.Is(err, context.Canceled) {
		t.Errorf("dial() = %v, want context.Canceled", err)
	}
}

// TestBodilessAndUpgradeRequestsFlushHeaders verifies that the headers are
// flushed for a request without a body, and for an upgrade, whose data must
// wait for the response.
func TestBodilessAndUpgradeRequestsFlushHeaders(t *testing.T) {
	for _, upgrade := range []string{"", "websocket"} {
		up := &writeRecordingUpstream{}
		fo := &forwarder{forwardState: forwardState{route: &route.Route{}}}
		fo.lease.Stream = up
		fo.body.none = upgrade == ""
		fo.req.Upgrade = upgrade
		if f := fo.sendRequest(); f != nil || up.String() != "(head)(flush)" {
			t.Errorf("upgrade %q: sent %s with failure %+v, want flushed headers and no failure",
				upgrade, up.String(), f)
		} else if fo.deadlines.requestDuration() == 0 {
			t.Errorf("upgrade %q: requestDuration() = 0, want the request recorded as complete", upgrade)
		}
	}
}

// TestUnsendableRequestIsReset verifies that the upstream stream is reset if
// its codec rejects the request.
func TestUnsendableRequestIsReset(t *testing.T) {
	fo, up := &forwarder{}, &writeRecordingUpstream{}
	fo.lease.Stream = up
	f := fo.classifySendError(errors.New("no such head"))
	if f == nil {
		t.Fatal("classifySendError() = nil, want a failure")
	}
	if want := endReasonUnsendableRequest; f.endReason != want {
		t.Errorf("endReason = %+v, want %+v", f.endReason, want)
	}
	if got := up.String(); got != "(reset)" {
		t.Errorf(`upstream transcript = %q, want "(reset)"`, got)
	}
}

// A noResponseStream is an upstream stream that ends before any response
// headers.
type noResponseStream struct{ writeRecordingUpstream }

func (*noResponseStream) ReadHead(*message.Head) (bool, error) { return false, io.EOF }

// TestNoResponseFailureIdentifiesEndpoint verifies that a stream without a
// response is reset, and that the failure identifies the endpoint.
func TestNoResponseFailureIdentifiesEndpoint(t *testing.T) {
	fo, up, host := &forwarder{}, &noResponseStream{}, &cluster.Host{}
	fo.lease.Stream = up
	fo.lease.Host = host
	fo.deadlines.onDownstreamReset(&message.ResetError{})
	_, f := fo.receiveHeaders()
	if f == nil {
		t.Fatal("receiveHeaders() succeeded, want a failure")
	}
	if f.host != host {
		t.Errorf("failure's host = %p, want the picked host %p", f.host, host)
	}
	if !errors.Is(f.err, io.EOF) {
		t.Errorf("failure's error = %v, want EOF", f.err)
	}
	if got := up.String(); got != "(reset)" {
		t.Errorf(`upstream transcript = %q, want "(reset)"`, got)
	}
}

// TestClassifyStreamError verifies how each upstream stream error is mapped to
// a status and response flag, and whether the error indicates a stale
// keep-alive connection.
func TestClassifyStreamError(t *testing.T) {
	for _, c := range []struct {
		err                  error
		fresh, clientAborted bool
		expired              *endReason
		want                 *endReason
		stale                bool
	}{
		{err: &message.ResetError{Code: message.RefusedStream, ResetByPeer: true}, want: endReasonRefusedStream},
		{err: &message.ResetError{Code: message.Cancel, ResetByPeer: true}, want: endReasonRemoteReset},
		{err: &message.ResetError{Code: message.Cancel}, want: endReasonLocalReset},
		{err: &message.ResetError{Code: message.Cancel, ConnLost: true}, want: endReasonConnTerminated, stale: true},
		{err: io.EOF, want: endReasonConnTerminated, stale: true},
		{err: io.EOF, fresh: true, want: endReasonConnTerminated},
		{err: io.ErrUnexpectedEOF, want: endReasonConnTerminated},
		{err: io.EOF, clientAborted: true, want: endReasonDownstreamAborted},
		{err: io.EOF, clientAborted: true, expired: endReasonRouteTimeout, want: endReasonRouteTimeout},
	} {
		fo := &forwarder{}
		fo.lease.Stream = resetRecordingStream{version: message.HTTP2}
		fo.lease.Host = &cluster.Host{}
		fo.lease.IsNewConn = c.fresh
		fo.deadlines.expired = c.expired
		if c.clientAborted {
			fo.deadlines.onDownstreamReset(&message.ResetError{})
		}
		if f := fo.classifyStreamError(c.err); f.endReason != c.want || f.staleConn != c.stale {
			t.Errorf("classifyStreamError(%+v) = %+v, want reason %v and stale = %v", c, f, c.want, c.stale)
		}
	}
}
