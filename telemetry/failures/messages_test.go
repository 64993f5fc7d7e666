package failures

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
)

func TestMessages(t *testing.T) {
	examples := exampleFailures()
	var b strings.Builder
	for _, cause := range slices.Sorted(maps.Keys(examples)) {
		f := examples[cause]
		fmt.Fprintf(&b, "%s\n\t%s\n\t%s\n", cause, f.Reason(), f.Hint())
	}
	golden.Check(t, "testdata/messages.txt", b.String())
}

// exampleFailures returns a Failure for each cause that is hard to reproduce in
// a full mesh. The other causes are covered by e2e/fake/testdata/failure-*.txt.
func exampleFailures() map[Cause]*Failure {
	pod := Endpoint{Object{"Pod", "cart-1", "shop"}, netip.MustParseAddrPort("10.0.0.1:8080")}
	service := Service{Object{"Service", "cart", "shop"}, "cart.shop.svc.cluster.local", 80}
	all := map[Cause]*Failure{
		Unknown:            {Said: "some_details"},
		UpgradeRefused:     {Said: "websocket"},
		SlowClient:         {Limit: 5 * time.Second, Setting: "request_headers_timeout"},
		Overload:           {},
		TokenKeysMissing:   {Said: `istiod could not fetch the JWKS; issuer "https://accounts.example"`},
		ServerFirst:        {},
		AuthorizationLimit: {Said: "8192"},
		WrongProtocol:      {Protocol: "HTTP/2"},
		RateLimitService:   {},
		Dropped:            {},
		EndpointDenied:     {},
		DurationLimit:      {Limit: time.Hour, Setting: "connectionPool.tcp.maxConnectionDuration"},
		FilterFailed:       {Said: "Wasm plugin shop.auth failed: unreachable"},
		CutOff:             {},
		BadAnswer:          {Said: "space in or after a header name"},
	}
	for c, f := range all {
		f.Cause = c
		f.Service = service
		f.Endpoint = pod
	}
	return all
}

// TestUnreadySubsetIsNamed covers a canary whose pods are not ready, while the rest of
// the Service still responds.
func TestUnreadySubsetIsNamed(t *testing.T) {
	f := Failure{Cause: EndpointsEjected, Subset: "v2", Endpoints: 1}
	f.Service.Object = Object{"Service", "cart", "shop"}
	const want = "subset v2 of Service cart.shop has no healthy endpoints: each endpoint (1 in total) is not ready or is shutting down"
	if got := f.Reason(); got != want {
		t.Errorf("Reason() = %q, want %q", got, want)
	}
}
