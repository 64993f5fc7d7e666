package exchange

import (
	"runtime"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// TestReleaseClearsRequestData verifies that a pooled exchange does not leak
// one client's claims, principal or headers to the next request.
func TestReleaseClearsRequestData(t *testing.T) {
	proxy := &Proxy{}
	e := proxy.pool.get()
	e.fwd.proxy = proxy
	e.downstream = resetRecordingStream{}
	e.chain = &compiled.Chain{}
	e.x.Metadata.Set("envoy.filters.http.jwt_authn", "sub", structpb.NewStringValue("somebody"))
	e.x.State.Set(filter.PeerPrincipalKey, "spiffe://somebody", filter.NotShared)
	e.fwd.req.Fields.AppendByID(header.Authorization, "Bearer somebody")
	e.fwd.resp.CopyFrom(&e.fwd.req)
	e.recheck.checkedChain = e.chain
	e.release()
	if v := e.x.Metadata.Get("envoy.filters.http.jwt_authn", "sub"); v != nil {
		t.Errorf("claims after the release = %v, want none", v)
	}
	if v, ok := e.x.State.Get(filter.PeerPrincipalKey); ok {
		t.Errorf("principal after the release = %v, want none", v)
	}
	if n := e.fwd.req.Fields.Len() + e.fwd.resp.Fields.Len(); n > 0 {
		t.Errorf("%d header fields remain after the release, want 0", n)
	}
	if got := e.recheck.checkedChain; got != nil {
		t.Errorf("pooled exchange: recheck.checkedChain = %v, want nil", got)
	}
	if got := e.recheck.chains; got != nil {
		t.Errorf("pooled exchange: recheck.chains = %v, want nil", got)
	}
	if got := e.x.Conn; got != nil {
		t.Errorf("pooled exchange: x.Conn = %v, want nil", got)
	}
}

// TestLateTimerDoesNotAbortNextRequest verifies that a timer that fires after
// its request has ended does not abort the next request.
func TestLateTimerDoesNotAbortNextRequest(t *testing.T) {
	for name, begin := range map[string]func(d *deadlines){
		"a timer": func(d *deadlines) { d.startTimer(time.Hour, endReasonMaxStreamDuration).Stop() },
		"the route's": func(d *deadlines) {
			d.routeLimit = time.Hour
			d.markRequestComplete(1)
			d.stopRouteTimeout()
		},
		"an idle timeout":   func(d *deadlines) { d.startIdleTimer(time.Hour, endReasonStreamIdleTimeout).Stop() },
		"an attempt's idle": func(d *deadlines) { d.startIdleTimer(time.Hour, endReasonPerTryIdleTimeout).Stop() },
	} {
		d := &deadlines{}
		begin(d)
		generation := d.generation
		d.release()
		ended := false
		d.onAbort(func() { ended = true })
		d.abortOnTimeout(timerOwner{generation: generation}, endReasonMaxStreamDuration)
		if expired := d.expiredTimeout(); ended || expired != nil {
			t.Errorf("the previous request's %s fired: ended = %v, timeout = %v, want no effect", name, ended, expired)
		}
	}
}

// TestExchangePoolDoesNotPreventGarbageCollection verifies that the pool lists
// every live exchange, and does not keep any from being garbage collected.
func TestExchangePoolDoesNotPreventGarbageCollection(t *testing.T) {
	var x exchangePool
	const n = 100
	held := make([]*exchange, n)
	for i := range held {
		held[i] = x.get()
	}
	if got := len(x.live()); got != n {
		t.Errorf("the pool tracks %d exchanges, want %d", got, n)
	}
	runtime.KeepAlive(held) // collectable after this point
	testutil.WaitFor(t, "the exchanges to be collected", func() bool {
		runtime.GC()
		return len(x.live()) == 0
	})
}
