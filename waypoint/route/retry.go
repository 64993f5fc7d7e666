package route

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"
)

// defaultMaxRateLimitedBackoff is Envoy's default for
// rate_limited_retry_back_off.max_interval.
const defaultMaxRateLimitedBackoff = 300 * time.Second

// A ResetHeader is a response header, such as Retry-After, that specifies when
// a rate limit resets.
type ResetHeader struct {
	Name string // in lower case
	// Timestamp is true if the value is a Unix time rather than a number of
	// seconds.
	Timestamp bool
}

// AllowsRequest reports whether retriable_request_headers permits retrying the
// request.
func (r *RetryPolicy) AllowsRequest(request *message.Head) bool {
	return r.RequestHeaders == nil ||
		slices.ContainsFunc(r.RequestHeaders, func(m HeaderMatch) bool { return m.Match(request) })
}

// ResetDelay returns how long to wait before a retry according to the
// response's rate limit headers, such as Retry-After. It returns 0 if they
// specify no delay. As in Envoy, it uses the first header whose value is valid
// and within MaxResetDelay.
func (r *RetryPolicy) ResetDelay(response *message.Head, now time.Time) time.Duration {
	for _, h := range r.ResetHeaders {
		value, _ := response.Get(h.Name)
		seconds, err := strconv.ParseInt(value, 10, 64)
		if err != nil || seconds < 0 {
			continue
		}
		if h.Timestamp {
			seconds -= now.Unix()
		}
		if seconds >= 0 && seconds <= int64(r.MaxResetDelay/time.Second) {
			return time.Duration(seconds) * time.Second
		}
	}
	return 0
}

// compileRetryHeaders compiles the parts of a retry policy that read request
// headers and rate limit headers.
func (c *compiler) compileRetryHeaders(r *RetryPolicy, p *routev3.RetryPolicy, path string) error {
	if len(p.GetRetriableRequestHeaders()) > 0 {
		// If all matchers are unsupported, the empty list allows no retries.
		r.RequestHeaders = []HeaderMatch{}
	}
	for i, m := range p.GetRetriableRequestHeaders() {
		h, err := compileHeaderMatch(m)
		switch {
		case errors.Is(err, errUnsupported):
			c.warnIgnoredField(indexedField(path+".retriable_request_headers", i), err.Error())
		case err != nil:
			return wrapFieldError(indexedField("retriable_request_headers", i), err)
		default:
			r.RequestHeaders = append(r.RequestHeaders, h)
		}
	}
	if b := p.GetRateLimitedRetryBackOff(); b != nil {
		r.MaxResetDelay = xdsvalue.DurationOr(b.GetMaxInterval(), defaultMaxRateLimitedBackoff)
		for _, h := range b.GetResetHeaders() {
			r.ResetHeaders = append(r.ResetHeaders, ResetHeader{
				Name:      strings.ToLower(h.GetName()),
				Timestamp: h.GetFormat() == routev3.RetryPolicy_UNIX_TIMESTAMP,
			})
		}
	}
	return nil
}
