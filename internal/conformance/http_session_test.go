package conformance

import (
	"net/http"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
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

// The matrix knows more about its responses, because it has no applications.
func TestResponseShowsDecisionOfMatrix(t *testing.T) {
	plain := Request{Feature: "paths"}
	upgrade := Request{Feature: "paths", transport: transport{Protocol: protocolUpgrade}}
	for _, c := range []struct {
		name    string
		request Request
		status  int
		body    string
		// These are the outcomes if the request should be allowed, and if not.
		ifAllowed, ifDenied Outcome
	}{
		{"any 403", plain, 403, "", OutcomeMismatch, OutcomeAsExpected},
		{"any 503", plain, 503, "", OutcomeAsExpected, OutcomeMismatch},
		{"404", plain, 404, "", OutcomeUnknown, OutcomeUnknown},
		{"denied upgrade", upgrade, 403, "no", OutcomeMismatch, OutcomeAsExpected},
		{"disabled upgrade", upgrade, 403, "", OutcomeUnknown, OutcomeUnknown},
		{"upgrade", upgrade, 101, "", OutcomeAsExpected, OutcomeMismatch},
		{"odd request", Request{mayReject: true}, 400, "", OutcomeUnknown, OutcomeAsExpected},
		{"bad token", Request{mayReject: true}, 401, "", OutcomeUnknown, OutcomeAsExpected},
		{"odd request without a route", Request{mayReject: true}, 404, "", OutcomeUnknown, OutcomeUnknown},
		{"good token", Request{mustAuthenticate: true}, 401, "", OutcomeMismatch, OutcomeUnknown},
		{"good token in a bad request", Request{mustAuthenticate: true}, 400, "", OutcomeUnknown, OutcomeUnknown},
		{"token of another issuer", Request{}, 401, "", OutcomeUnknown, OutcomeUnknown},
		{"backend is down", Request{}, 503, "upstream connect error", OutcomeAsExpected, OutcomeMismatch},
	} {
		for expectAllowed, want := range map[bool]Outcome{true: c.ifAllowed, false: c.ifDenied} {
			r := Result{Request: c.request}
			r.ExpectAllowed = expectAllowed
			r.recordResponse(&http.Response{StatusCode: c.status}, c.body)
			if r.Outcome != want || r.HTTPStatus != c.status {
				t.Errorf("%s, expected to %s: got %q and the status %d, want %q", c.name, decisionName(expectAllowed), r.Outcome, r.HTTPStatus, want)
			}
			if (r.Explanation == "") != (want == OutcomeAsExpected) {
				t.Errorf("%s: the outcome %q has the explanation %q", c.name, r.Outcome, r.Explanation)
			}
		}
	}
}

func TestRequestOnTheWire(t *testing.T) {
	for _, c := range []struct {
		format       wireFormat
		feature      string
		want, unwant string
	}{
		{want: "GET /$TOKEN HTTP/1.1\r\nHost: cart\r\n", unwant: "User-Agent"},
		{want: "X-Waypoint-Conformance: id\r\n", unwant: "Padding"},
		{want: "X-Key: $LONG\r\n", unwant: "chunked"},
		{feature: "JWT", want: "GET /token HTTP/1.1\r\n", unwant: "$LONG"},
		{format: wireFormat{Absolute: true}, want: "GET http://cart/$TOKEN HTTP/1.1\r\n", unwant: "Content-Length"},
		{format: wireFormat{Padded: true}, want: "Padding-79: x\r\n", unwant: "Padding-95"},
		{format: wireFormat{Body: "sized"}, want: "Content-Length: 1\r\n", unwant: "chunked"},
		{format: wireFormat{Body: "chunked"}, want: "\r\n1\r\nx\r\n0\r\n", unwant: "Content-Length"},
	} {
		r := requestFrom("web")
		r.ID = "id"
		r.Feature = c.feature
		r.token = "token"
		r.wireFormat = c.format
		r.Query.Path = "/$TOKEN"
		r.Query.Headers = []query.Header{{Name: "x-key", Value: "$LONG"}}
		var wire strings.Builder
		testutil.NoError(t, r.httpRequest().Write(&wire))
		if got := wire.String(); !strings.Contains(got, c.want) || strings.Contains(got, c.unwant) {
			t.Errorf("the request is %.300q, want it to contain %q and not %q", got, c.want, c.unwant)
		}
	}
}
