package exchange

import (
	"runtime"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// What one request has left must not be there for the next one that uses its memory: its claims are another client's.
func TestMemoryForgetsItsRequest(t *testing.T) {
	env := &Env{}
	e := env.exchanges.get()
	e.env, e.down, e.chain = env, idleStream{}, &compiled.Chain{}
	e.x.Metadata.Set("envoy.filters.http.jwt_authn", "sub", structpb.NewStringValue("somebody"))
	e.x.State.Set(filter.PeerPrincipalKey, "spiffe://somebody", filter.NotShared)
	e.req.Fields.AppendID(header.Authorization, "Bearer somebody")
	e.resp.CopyFrom(&e.req)
	e.checked = e.chain
	e.release()
	if v := e.x.Metadata.Get("envoy.filters.http.jwt_authn", "sub"); v != nil {
		t.Errorf("the claims of the last request: %v", v)
	}
	if v, ok := e.x.State.Get(filter.PeerPrincipalKey); ok {
		t.Errorf("the principal of the last request: %v", v)
	}
	if n := e.req.Fields.Len() + e.resp.Fields.Len(); n > 0 {
		t.Errorf("%d fields of the last request", n)
	}
	if e.checked != nil || e.chains != nil || e.x.Conn != nil {
		t.Error("the configuration or the connection of the last request")
	}
}

// A timer that fires when its request is over ends no other.
func TestLateTimerEndsNobody(t *testing.T) {
	for what, begin := range map[string]func(d *deadlines){
		"a timer":           func(d *deadlines) { d.after(time.Hour, streamDuration).Stop() },
		"the route's":       func(d *deadlines) { d.allowed = time.Hour; d.complete(1); d.disallow() },
		"an idle timeout":   func(d *deadlines) { d.whenIdle(time.Hour, streamIdle).Stop() },
		"an attempt's idle": func(d *deadlines) { d.whenIdle(time.Hour, tryIdle).Stop() },
	} {
		d := &deadlines{}
		begin(d)
		generation := d.generation
		d.release()
		ended := false
		d.OnGone(func() { ended = true })
		d.expire(generation, streamDuration)
		if passed := d.timedOut(); ended || passed != nil {
			t.Errorf("%s of the last request: ended %v, by %v", what, ended, passed)
		}
	}
}

// All memory is known while it is there, and none is kept for being known.
func TestMemoryIsKnown(t *testing.T) {
	var x exchanges
	const n = 100
	held := make([]*exchange, n)
	for i := range held {
		held[i] = x.get()
	}
	if got := len(x.all()); got != n {
		t.Errorf("%d of %d are known", got, n)
	}
	runtime.KeepAlive(held) // and no longer
	for end := time.Now().Add(10 * time.Second); len(x.all()) > 0; runtime.GC() {
		if time.Now().After(end) {
			t.Fatalf("%d are kept", len(x.all()))
		}
	}
}
