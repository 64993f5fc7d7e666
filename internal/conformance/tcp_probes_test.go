package conformance

import (
	"io"
	"net/http"
	"net/netip"
	"path"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// serveTCPAsTold treats a tunnel as the client's service account says.
func serveTCPAsTold(w http.ResponseWriter, connect *http.Request) {
	behavior := path.Base(connect.TLS.PeerCertificates[0].URIs[0].Path)
	if behavior == "no-tunnel" {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	w.(http.Flusher).Flush()
	switch behavior {
	case "reset":
		panic(http.ErrAbortHandler)
	case "reset-at-first-byte":
		if n, _ := connect.Body.Read(make([]byte, 1)); n > 0 {
			panic(http.ErrAbortHandler)
		}
	case "reset-after-inspection":
		if _, err := io.ReadFull(connect.Body, make([]byte, tlsRecordHeaderBytes)); err == nil {
			panic(http.ErrAbortHandler)
		}
	case "open":
		_, _ = io.Copy(io.Discard, connect.Body)
	case "close":
		_, _ = connect.Body.Read(make([]byte, 1))
	}
}

func TestResetIsDenialOnlyWithEndpoints(t *testing.T) {
	t.Parallel()
	const allow, deny = true, false
	tests := []struct {
		port                   uint16
		behavior               string
		expected               bool
		feature                string
		isInspected, lacksPods bool
		want                   Outcome
	}{
		{port: 1, behavior: "reset", expected: deny, want: OutcomeUnknown},
		{port: 1, behavior: "reset", expected: allow, want: OutcomeUnknown},
		{port: 1, behavior: "no-tunnel", expected: deny, want: OutcomeFailed},
		// Envoy decides at the first byte.
		{port: 2, behavior: "reset-at-first-byte", expected: deny, want: OutcomeAsExpected},
		{port: 2, behavior: "reset-at-first-byte", expected: allow, want: OutcomeMismatch},
		// Another client shows that the port has an endpoint.
		{port: 3, behavior: "reset", expected: deny, want: OutcomeAsExpected},
		{port: 3, behavior: "open", expected: allow, want: OutcomeAsExpected},
		{port: 4, behavior: "reset", expected: deny, want: OutcomeAsExpected},
		{port: 4, behavior: "open", expected: deny, want: OutcomeMismatch},
		// The ports of the matrix share their endpoint.
		{port: 5, behavior: "reset", expected: deny, feature: "TCP", want: OutcomeAsExpected},
		{port: 6, behavior: "open", expected: allow, feature: "TCP", want: OutcomeAsExpected},
		{port: 7, behavior: "close", expected: allow, want: OutcomeAsExpected},
		// On a TLS port, Envoy waits for data whether or not there is an endpoint.
		{port: 8, behavior: "reset-after-inspection", isInspected: true, expected: deny, want: OutcomeAsExpected},
		{port: 8, behavior: "reset-after-inspection", isInspected: true, expected: allow, want: OutcomeUnknown},
		{port: 9, behavior: "reset-after-inspection", isInspected: true, expected: allow, want: OutcomeMismatch},
		{port: 9, behavior: "open", isInspected: true, expected: allow, want: OutcomeAsExpected},
		{port: 10, behavior: "no-tunnel", lacksPods: true, expected: deny, want: OutcomeUnknown},
	}
	plan := &TestRequestPlan{}
	for _, test := range tests {
		r := requestFrom(test.behavior)
		r.ServiceAddr = netip.AddrPortFrom(r.ServiceAddr.Addr(), test.port)
		r.Query.IsTCPConnection = true
		r.ExpectAllowed = test.expected
		r.Feature = test.feature
		r.isInspected = test.isInspected
		r.lacksPods = test.lacksPods
		plan.Requests = append(plan.Requests, r)
	}
	results, err := Run(t.Context(), plan, clientOf(t, http.HandlerFunc(serveTCPAsTold)), 1e6)
	testutil.NoError(t, err)
	for i, test := range tests {
		if got := results[i]; got.Outcome != test.want {
			t.Errorf("%+v: got %q (%s)", test, got.Outcome, got.Explanation)
		}
	}
}
