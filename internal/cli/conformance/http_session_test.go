package conformance

import (
	"net/http"
	"testing"
)

func TestResponseShowsDecision(t *testing.T) {
	const denied, allowed, unknown = OutcomeAsExpected, OutcomeMismatch, OutcomeUnknown
	for _, c := range []struct {
		method string
		status int
		header http.Header
		body   string
		want   Outcome
	}{
		{"GET", 403, nil, deniedBody, denied},
		{"GET", 403, nil, `{"error":"RBAC: access denied"}`, denied},
		{"HEAD", 403, nil, deniedBody, denied},
		{"POST", 200, http.Header{"Grpc-Status": {"7"}, "Grpc-Message": {"RBAC:%20access%20denied"}}, "", denied},
		{"GET", 403, http.Header{"X-Envoy-Upstream-Service-Time": {"1"}}, deniedBody, allowed},
		{"GET", 200, nil, "", allowed},
		{"GET", 503, nil, "no healthy upstream", allowed},
		{"HEAD", 403, nil, "closed", unknown},
		{"GET", 403, nil, "closed", unknown},
		{"GET", 302, nil, "", unknown},
		{"GET", 400, nil, "", unknown},
		{"GET", 401, nil, "Jwt is missing", unknown},
		{"GET", 429, nil, "local_rate_limited", unknown},
		{"GET", 503, nil, "overloaded", unknown},
		{"POST", 200, http.Header{"Grpc-Status": {"14"}, "Grpc-Message": {"local_rate_limited"}}, "", unknown},
	} {
		var r Result
		r.Query.Method = c.method
		resp := &http.Response{StatusCode: c.status, Header: c.header, ContentLength: int64(len(c.body))}
		if c.method == http.MethodHead {
			c.body = ""
		}
		r.recordResponse(resp, c.body)
		if r.Outcome != c.want {
			t.Errorf("%+v: the outcome of an expected denial is %q", c, r.Outcome)
		}
	}
}
