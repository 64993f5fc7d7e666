package observe

import (
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestParseResponse(t *testing.T) {
	const data = `"status":"success","data":{"resultType":"matrix","result":[{"metric":{},"values":[[1,"2"]]}]}`
	for _, tt := range []struct {
		status   int
		body     string
		warnings int
		err      string
		split    bool
	}{
		{status: 200, body: `{` + data + `}`},
		{status: 200, body: `{` + data + `,"infos":["metric might not be a counter"]}`},
		{status: 200, body: `{` + data + `,"warnings":["a store is down"]}`, warnings: 1},
		{status: 200, body: `{` + data + `,"isPartial":true}`, warnings: 1},
		{status: 200, body: `{` + data, err: "not from the Prometheus API"},
		{status: 200, body: `<html>Sign in`, err: "not from the Prometheus API"},
		{status: 401, err: "--bearer-token-file"},
		{status: 400, body: `{"status":"error","errorType":"bad_data","error":"parse error"}`, err: "parse error"},
		{
			status: 422,
			body:   `{"status":"error","errorType":"execution","error":"too many samples"}`,
			err:    "too many samples",
			split:  true,
		},
		{
			status: 503,
			body:   `{"status":"error","errorType":"timeout","error":"timed out"}`,
			err:    "timed out",
			split:  true,
		},
		{status: 504, body: `<html>`, err: "504", split: true},
	} {
		result, warnings, err := parseResponse(tt.status, []byte(tt.body))
		if (tt.err == "" && (err != nil || len(result) != 1 || len(warnings) != tt.warnings)) ||
			(tt.err != "" &&
				(err == nil || !strings.Contains(err.Error(), tt.err) ||
					errors.Is(err, errQueryTooLarge) != tt.split)) {
			t.Errorf("parseResponse(%d, %s) = %v, %q, %v, want %v warnings and error %q",
				tt.status, tt.body, result, warnings, err, tt.warnings, tt.err)
		}
	}
}

type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestQueryRetries(t *testing.T) {
	for _, c := range []struct {
		status     int // 0 is a connection failure
		retryAfter string
		attempts   int
		took       time.Duration
	}{
		{status: 0, attempts: 1},
		{status: 400, attempts: 1},
		{status: 504, attempts: 1},
		{status: 500, attempts: 6, took: 15500 * time.Millisecond},
		{status: 429, retryAfter: "10", attempts: 6, took: 50 * time.Second},
		{status: 429, retryAfter: "999", attempts: 6, took: 5 * time.Minute},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := &Prometheus{
				URL:    &url.URL{Scheme: "http", Host: "prometheus.example"},
				Token:  "t",
				Header: http.Header{"Host": {"store.example"}, "X-Tenant": {"a"}},
			}
			attempts := 0
			p.Client = &http.Client{Transport: roundTripper(func(r *http.Request) (*http.Response, error) {
				attempts++
				const want = "store.example a Bearer t"
				if got := r.Host + " " + r.Header.Get("X-Tenant") + " " + r.Header.Get("Authorization"); got != want {
					t.Errorf("host, tenant and token = %q, want %q", got, want)
				}
				if c.status == 0 {
					return nil, io.EOF
				}
				return &http.Response{StatusCode: c.status, Header: http.Header{"Retry-After": {c.retryAfter}}, Body: http.NoBody}, nil
			})}
			start := time.Now()
			if _, _, err := p.queryRange(t.Context(), "up", start, start, time.Minute); err == nil {
				t.Errorf("status %d: got no error", c.status)
			}
			if took := time.Since(start); attempts != c.attempts || took != c.took {
				t.Errorf("status %d: %d attempts in %v, want %d in %v", c.status, attempts, took, c.attempts, c.took)
			}
		})
	}
}

func TestDetectsCronSchedulesThatRunAtLeastWeekly(t *testing.T) {
	now := time.Date(2026, time.March, 3, 12, 0, 0, 0, time.UTC)
	for schedule, want := range map[string]bool{
		"* * * * *": true, "@daily": true, "0 3 * * SUN": true, "CRON_TZ=Nowhere/Town 0 3 * * *": true,
		"@every 1h": true,
		"0 3 1 * *": false, "* * * 1-11 *": false, "0 0 30 2 *": false, "@yearly": false, "": false,
		"TZ=UTC": false, " TZ=UTC": false, "TZ=UTC TZ=UTC": false, "soon": false,
	} {
		if got := cronRunsWithin(schedule, 7*24*time.Hour, now); got != want {
			t.Errorf("cronRunsWithin(%q) = %v, want %v", schedule, got, want)
		}
	}
}
