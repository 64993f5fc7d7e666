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
		if r.responseCodeDetails == "" {
			t.Errorf("end reason %d (%+v) has no response code details", k, r)
		}
		if r.localReplyStatus >= 400 && r.cause == failures.Unknown && r != endReasonFilterError {
			t.Errorf("end reason %d (%+v) has an error status but no cause", k, r)
		}
		if r.responseCodeDetails == "{}" && r.replyBody == "" {
			t.Errorf(`end reason %d (%+v) has the details "{}" but no reply body`, k, r)
		}
	}
}

// TestResetRepliesMatchEnvoy verifies the details and body for an attempt that
// is reset before or during its response.
func TestResetRepliesMatchEnvoy(t *testing.T) {
	r := endReasonConnectFailure.resetReply("delayed connect error: Connection refused", true)
	if r.Status != 503 {
		t.Errorf("status = %d, want 503", r.Status)
	}
	if want := telemetry.FlagUpstreamConnectionFailure; r.ResponseFlag != want {
		t.Errorf("response flag = %v, want %v", r.ResponseFlag, want)
	}
	const wantDetails = "upstream_reset_before_response_started" +
		"{remote_connection_failure|delayed_connect_error:_Connection_refused}"
	if r.Details != wantDetails {
		t.Errorf("details = %q, want %q", r.Details, wantDetails)
	}
	const wantBody = "upstream connect error or disconnect/reset before headers. " +
		"retried and the latest reset reason: remote connection failure"
	if r.Body != wantBody {
		t.Errorf("body = %q, want %q", r.Body, wantBody)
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
		if dropped < 25 || dropped > 135 {
			t.Errorf("dropped %d of %d requests, want 25 to 135", dropped, requests)
		}
		if served := strings.Count(got, "= 200"); served != requests-dropped {
			t.Errorf("served %d requests, want the %d that were not dropped", served, requests-dropped)
		}
	})
}
