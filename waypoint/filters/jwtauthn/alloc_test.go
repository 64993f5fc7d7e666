//go:build !race

package jwtauthn

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// TestCachedTokensDoNotAllocate verifies that the filter does not allocate for
// a request with a cached token or without a token.
func TestCachedTokensDoNotAllocate(t *testing.T) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(t, w.providerJSON(t, `,"claim_to_headers":[{"header_name":"x-sub","claim_name":"sub"}]`),
		`,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)
	for _, lines := range [][]string{nil, {bearerHeader(w.Sign(t, "RS256", `{"iss":"me","sub":"joe"}`))}} {
		x := New("GET", "/", lines...)
		sent := &message.Head{}
		sent.CopyFrom(x.Request)
		if n := testing.AllocsPerRun(1000, func() {
			x.Request.CopyFrom(sent)
			x.Metadata.Reset()
			if f.Request(x) != filter.Continue {
				t.Fatal("Request() did not return Continue")
			}
		}); n != 0 {
			t.Errorf("got %v allocations, want 0", n)
		}
	}
}

func BenchmarkCachedToken(b *testing.B) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(b, w.providerJSON(b, ""), "")
	x := New("GET", "/", bearerHeader(w.Sign(b, "RS256", `{"iss":"me","sub":"joe"}`)))
	sent := &message.Head{}
	sent.CopyFrom(x.Request)
	b.ReportAllocs()
	for b.Loop() {
		x.Request.CopyFrom(sent)
		x.Metadata.Reset()
		f.Request(x)
	}
}

// BenchmarkUncachedToken measures the parser and the signature, with a token that
// fails the last check.
func BenchmarkUncachedToken(b *testing.B) {
	w := newJWTFilterFixture(nil)
	f := w.buildFilter(b, w.providerJSON(b, ""), "")
	token := w.Sign(b, "RS256", `{"iss":"me","sub":"joe"}`)
	x := New("GET", "/", bearerHeader(token[:len(token)-4]+"AAAA"))
	b.ReportAllocs()
	for b.Loop() {
		f.Request(x)
		x.TakeReply()
	}
}
