//go:build !race

package jwtauthn

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A token that was seen before costs no memory, and neither does a request without one.
func TestSeenTokensDoNotAllocate(t *testing.T) {
	w := newWorld(nil)
	f := w.filter(t, w.provider(t, `,"claim_to_headers":[{"header_name":"x-sub","claim_name":"sub"}]`), `,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)
	for _, lines := range [][]string{nil, {bearer(w.sign(t, "RS256", `{"iss":"me","sub":"joe"}`))}} {
		x := New("GET", "/", lines...)
		sent := &message.Head{}
		sent.CopyFrom(x.Request)
		if n := testing.AllocsPerRun(1000, func() {
			x.Request.CopyFrom(sent)
			x.Metadata.Reset()
			if f.Request(x) != filter.Continue {
				t.Fatal("denied")
			}
		}); n != 0 {
			t.Errorf("%v allocations", n)
		}
	}
}

func BenchmarkSeenToken(b *testing.B) {
	w := newWorld(nil)
	f := w.filter(b, w.provider(b, ""), "")
	x := New("GET", "/", bearer(w.sign(b, "RS256", `{"iss":"me","sub":"joe"}`)))
	sent := &message.Head{}
	sent.CopyFrom(x.Request)
	b.ReportAllocs()
	for b.Loop() {
		x.Request.CopyFrom(sent)
		x.Metadata.Reset()
		f.Request(x)
	}
}
