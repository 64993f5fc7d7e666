package route

import (
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func compileRetryJSON(t *testing.T, json string) *RetryPolicy {
	t.Helper()
	var p routev3.RetryPolicy
	testutil.NoError(t, protojson.Unmarshal([]byte(json), &p))
	r, err := newCompiler(Options{}).compileRetry(&p, "")
	testutil.NoError(t, err)
	return r
}

func TestRetriableRequestHeaders(t *testing.T) {
	const get = `{"name": ":method", "string_match": {"exact": "GET"}}`
	const unsupported = `{"name": "a", "string_match": {"custom": {"name": "lua"}}}`
	for _, c := range []struct {
		matchers, method string
		want             bool
	}{
		{"", "POST", true},
		{get, "GET", true},
		{get, "POST", false},
		{get + `, {"name": "idempotency-key"}`, "POST", true},
		{unsupported, "GET", false},
		{unsupported + "," + get, "GET", true},
	} {
		request := &message.Head{Method: c.method}
		request.Fields.Append("idempotency-key", "1")
		got := compileRetryJSON(t, `{"retriable_request_headers": [`+c.matchers+`]}`).AllowsRequest(request)
		if got != c.want {
			t.Errorf("%s with [%s]: Allows = %v, want %v", c.method, c.matchers, got, c.want)
		}
	}
}

func TestRateLimitResetHeadersSetRetryDelay(t *testing.T) {
	r := compileRetryJSON(t, `{"rate_limited_retry_back_off": {"max_interval": "10s", "reset_headers": [
		{"name": "Retry-After"}, {"name": "x-reset", "format": "UNIX_TIMESTAMP"}]}}`)
	for _, c := range []struct {
		retryAfter, reset string
		want              time.Duration
	}{
		{"", "", 0},
		{"10", "1003", 10 * time.Second},
		{"11", "", 0},
		{"11", "1003", 3 * time.Second},
		{"Wed, 21 Oct 2026 07:28:00 GMT", "1003", 3 * time.Second},
		{"-1", "999", 0},
		{"9223372036854775807", "9223372036854775807", 0},
	} {
		var response message.Head
		response.Fields.Append("retry-after", c.retryAfter)
		response.Fields.Append("x-reset", c.reset)
		if got := r.ResetDelay(&response, time.Unix(1000, 0)); got != c.want {
			t.Errorf("ResetDelay(%q, %q) = %v, want %v", c.retryAfter, c.reset, got, c.want)
		}
	}
}
