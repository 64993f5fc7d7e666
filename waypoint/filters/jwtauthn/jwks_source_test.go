package jwtauthn

import (
	"testing"
	"time"

	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// TestNewJWKSSource verifies how the fields of remote_jwks are compiled. Unset
// fields get Envoy's defaults.
func TestNewJWKSSource(t *testing.T) {
	plain := jwksSource{
		cluster:       "c",
		scheme:        "https",
		authority:     "keys:1",
		path:          "/k?a=1",
		timeout:       defaultFetchTimeout,
		cacheDuration: defaultCacheDuration,
		refetchDelay:  defaultRefetchDelay,
	}
	with := func(change func(*jwksSource)) jwksSource {
		s := plain
		change(&s)
		return s
	}
	for fields, want := range map[string]jwksSource{
		``:                       plain,
		`,"cache_duration":"7s"`: with(func(s *jwksSource) { s.cacheDuration = 7 * time.Second }),
		`,"async_fetch":{}`:      with(func(s *jwksSource) { s.asyncFetch = true }),
		`,"async_fetch":{"failed_refetch_duration":"3s"}`: with(func(s *jwksSource) {
			s.asyncFetch = true
			s.refetchDelay = 3 * time.Second
		}),
		`,"async_fetch":{"failed_refetch_duration":"0s"}`: with(func(s *jwksSource) {
			s.asyncFetch = true
			s.refetchDelay = time.Millisecond
		}),
		`,"retry_policy":{}`: with(func(s *jwksSource) {
			s.maxRetries = 1
			s.baseBackoff = time.Second
			s.maxBackoff = 10 * time.Second
		}),
		`,"retry_policy":{"num_retries":0}`: with(func(s *jwksSource) {
			s.maxRetries = 0
			s.baseBackoff = time.Second
			s.maxBackoff = 10 * time.Second
		}),
		`,"retry_policy":{"num_retries":4,"retry_back_off":{"base_interval":"0.2s"}}`: with(func(s *jwksSource) {
			s.maxRetries = 4
			s.baseBackoff = 200 * time.Millisecond
			s.maxBackoff = 2 * time.Second
		}),
		`,"retry_policy":{"retry_back_off":{"base_interval":"0.2s","max_interval":"0.3s"}}`: with(func(s *jwksSource) {
			s.maxRetries = 1
			s.baseBackoff = 200 * time.Millisecond
			s.maxBackoff = 300 * time.Millisecond
		}),
	} {
		got, err := newJWKSSource(ParseJSON(t, &jwtv3.RemoteJwks{},
			`{"http_uri":{"uri":"https://keys:1/k?a=1","cluster":"c"}`+fields+`}`))
		if err != nil || got != want {
			t.Errorf("%s: newJWKSSource() = %+v %v, want %+v", fields, got, err, want)
		}
	}
	for timeout, want := range map[string]time.Duration{"2s": 2 * time.Second, "0s": defaultFetchTimeout} {
		got, err := newJWKSSource(ParseJSON(t, &jwtv3.RemoteJwks{},
			`{"http_uri":{"uri":"https://keys","cluster":"c","timeout":"`+timeout+`"}}`))
		if err != nil || got.timeout != want {
			t.Errorf("timeout %s: newJWKSSource() timeout = %v %v, want %v", timeout, got.timeout, err, want)
		}
	}
	for _, uri := range []string{"", "keys", "/keys", "ftp://keys/", "http:///keys", "http://[keys/"} {
		got, err := newJWKSSource(ParseJSON(t, &jwtv3.RemoteJwks{}, `{"http_uri":{"uri":"`+uri+`","cluster":"c"}}`))
		if err == nil {
			t.Errorf("newJWKSSource(%q) = %+v, want an error", uri, got)
		}
	}
}
