package diagnostics

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// bearerTokenHeader returns a quoted Authorization value with a token that has
// the given claims. The signature is invalid, but the proxy checks the claims
// first.
func bearerTokenHeader(claims string) string {
	encode := func(s string) string { return base64.RawURLEncoding.EncodeToString([]byte(s)) }
	return fmt.Sprintf(`"Bearer %s.%s.%s"`, encode(`{"alg":"ES256"}`),
		encode(`{"iss":"issuer@example","sub":"a",`+claims+`}`), encode(strings.Repeat("x", 64)))
}

// streamFailedRequestsFromTap returns a channel of the failed requests that the
// waypoint's tap reports. It also starts the /top statistics, which are
// collected only while they are being viewed.
func (w *meshWithDiagnostics) streamFailedRequestsFromTap(t *testing.T) <-chan *tap.Request {
	t.Helper()
	w.httpGet(w.admin.AdminAddr().String(), "/top")
	watcher, err := w.mesh.Waypoint.LiveRequestTap().Watch(tap.Filter{Status: "failed"})
	testutil.NoError(t, err)
	t.Cleanup(watcher.Close)
	return watcher.Requests
}

// checkServiceAttribution verifies that the failed request of r is attributed
// to the Service that the client called. It checks both the live request feed,
// which the channel delivers, and the per-route request counts.
func (w *meshWithDiagnostics) checkServiceAttribution(t *testing.T, r *failureCase, live <-chan *tap.Request) {
	t.Helper()
	host := func(service string) string {
		if service == "" {
			return ""
		}
		return service + ".svc.cluster.local"
	}
	var got *tap.Request
	for timeout := time.After(30 * time.Second); got == nil || got.Service != host(r.calledService) ||
		got.Cause != r.wantCause; {
		select {
		case got = <-live:
		case <-timeout:
			t.Fatalf("no live request to %s with cause %q; the last one was %+v", r.calledService, r.wantCause, got)
		}
	}
	if want := host(r.wantTapBackend); got.Backend != want {
		t.Errorf("live request to %s: Backend = %q, want %q", r.calledService, got.Backend, want)
	}
	if got.RewrittenPath != r.wantTapRewrittenPath {
		t.Errorf("live request to %s: RewrittenPath = %q, want %q",
			r.calledService, got.RewrittenPath, r.wantTapRewrittenPath)
	}
	if r.applicationStatus != "" && got.RespondedBy != "application" {
		t.Errorf(`live request to %s: RespondedBy = %q, want "application"`, r.calledService, got.RespondedBy)
	}
	testutil.Eventually(t, "the route's counts", func() error {
		var top admin.TopResponse
		testutil.NoError(t, json.Unmarshal(w.httpGet(w.admin.AdminAddr().String(), "/top"), &top))
		if !slices.ContainsFunc(top.RouteCounts, func(c metrics.RouteCounts) bool {
			return c.Service == host(r.calledService) && c.Backend == host(r.wantTapBackend) &&
				(r.wantCause == "" || c.Errors > 0) && (r.wantDenyingPolicy == "" || c.Denied > 0)
		}) {
			return fmt.Errorf("no route has the expected counts: %+v", top.RouteCounts)
		}
		return nil
	})
}
