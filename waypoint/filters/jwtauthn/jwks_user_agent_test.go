package jwtauthn

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// TestJWKSFetchHasUserAgent puts the keys behind a firewall that rejects requests
// without a User-Agent. Envoy sends one.
func TestJWKSFetchHasUserAgent(t *testing.T) {
	s, clusters := newJWKSServer(t, testissuer.Shared().JWKS(t, "RS256"))
	s.requireUserAgent.Store(true)
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t, remoteProviderJSON(""), "")
	if got := runFilter(f, New("GET", "/", bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`)))); got != "" {
		t.Errorf("reply to a valid token = %q, want none", got)
	}
}
