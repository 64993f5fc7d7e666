package cluster

import (
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// An empty response proves that a name has no address only if it comes from the
// name's own server or from a recursive one.
func TestDefiniteDNSResponses(t *testing.T) {
	for h, definite := range map[dnsmessage.Header]bool{
		{RCode: dnsmessage.RCodeNameError}: true,
		{Authoritative: true}:              true,
		{RecursionAvailable: true}:         true,
		{}:                                 false,
		{RCode: dnsmessage.RCodeServerFailure, RecursionAvailable: true}: false,
	} {
		h.Response = true
		response, err := (&dnsmessage.Message{Header: h}).Pack()
		testutil.NoError(t, err)
		var r ttlRecorder
		r.unanswered.Store(1)
		r.recordResponseTTL(response)
		if got := r.unanswered.Load() == 0; got != definite {
			t.Errorf("%+v is definite: %t, want %t", h, got, definite)
		}
	}
}
