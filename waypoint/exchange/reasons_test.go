package exchange

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// TestEndReasonsHaveDetailsAndCause verifies that every end reason has response
// code details, and that every error has a cause for the failure log.
func TestEndReasonsHaveDetailsAndCause(t *testing.T) {
	for k, r := range allEndReasons {
		if r == endReasonRetriableResponse { // the upstream response is forwarded
			continue
		}
		if r.responseCodeDetails == "" || (r.localReplyStatus >= 400 && r.cause == failures.Unknown && r != endReasonFilterError) ||
			(r.responseCodeDetails == "{}" && r.replyBody == "") {
			t.Errorf("end reason %d = %+v, want details, and a cause for an error status", k, r)
		}
	}
}

// TestResetRepliesMatchEnvoy verifies the details and body for an attempt that
// is reset before or during its response.
func TestResetRepliesMatchEnvoy(t *testing.T) {
	r := endReasonConnectFailure.resetReply("delayed connect error: Connection refused", true)
	if r.Status != 503 || r.ResponseFlag != telemetry.FlagUpstreamConnectionFailure || r.Details !=
		"upstream_reset_before_response_started{remote_connection_failure|delayed_connect_error:_Connection_refused}" ||
		r.Body != "upstream connect error or disconnect/reset before headers. retried and the latest reset reason: "+
			"remote connection failure" {
		t.Errorf("resetReply() = %+v, want Envoy's 503 UF reply for a retried connection failure", r)
	}
	got := endReasonConnTerminated.lateResetDetails()
	if got != "upstream_reset_after_response_started{connection_termination}" {
		t.Errorf("reset details = %q, want upstream_reset_after_response_started with connection_termination", got)
	}
	if got := endReasonStreamIdleTimeout.lateResetDetails(); got != "stream_idle_timeout" {
		t.Errorf("reset details = %q, want stream_idle_timeout", got)
	}
	if got := endReasonConnPoolOverflow.localReply().Body; got !=
		"upstream connect error or disconnect/reset before headers. reset reason: overflow" {
		t.Errorf("reply body = %q, want Envoy's text for the reset reason overflow", got)
	}
}

// TestDropOverloadDropsFraction verifies that a cluster that drops a fraction
// of its requests serves the rest.
func TestDropOverloadDropsFraction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const requests = 300
		e := newTestEnv(t)
		e.compileConfiguredRoute()
		e.cluster.DropFraction = 0.25
		e.endpointScript = slices.Repeat([]string{"200"}, requests)
		got := e.sendRequests(slices.Repeat([]string{"GET /"}, requests))
		dropped := strings.Count(got, "= 503 DO drop_overload")
		if dropped < 25 || dropped > 135 || strings.Count(got, "= 200") != requests-dropped {
			t.Errorf("dropped %d of %d requests, want 25 to 135 and the rest served", dropped, requests)
		}
	})
}
