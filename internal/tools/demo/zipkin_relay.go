package demo

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/http/httputil"
	"net/url"
	"strings"
	"sync/atomic"
)

const zipkinSpansPath = "/api/v2/spans"

// ParseZipkinURL returns the URL that accepts spans, given that URL, the URL of
// Zipkin's UI, or a host and port.
func ParseZipkinURL(text string) (*url.URL, error) {
	hasScheme := strings.Contains(text, "://")
	if !hasScheme {
		text = "http://" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		// The text may hold a password.
		return nil, errors.New("must be an HTTP URL, such as http://localhost:9411")
	}
	if !hasScheme && u.Port() == "" {
		u.Host += ":9411"
	}
	u.Path = cmp.Or(strings.TrimSuffix(strings.TrimSuffix(u.Path, "/"), "/zipkin"), zipkinSpansPath)
	return u, nil
}

// newZipkinRelay returns a handler that passes the waypoint's spans to target,
// which is outside the demo's network. It sends one warning for each outage.
func newZipkinRelay(target *url.URL, warnings chan<- string) http.Handler {
	var failing atomic.Bool
	warn := func(problem string) {
		if failing.Swap(true) {
			return
		}
		select {
		case warnings <- fmt.Sprintf("cannot send spans to %s: %s", target.Redacted(), problem):
		default:
		}
	}
	return &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL = new(*target)
			r.Out.Host = ""
			if password, ok := target.User.Password(); ok {
				r.Out.SetBasicAuth(target.User.Username(), password)
			}
		},
		ModifyResponse: func(r *http.Response) error {
			if r.StatusCode >= http.StatusMultipleChoices {
				warn(r.Status)
			} else {
				failing.Store(false)
			}
			return nil
		},
		ErrorHandler: func(w http.ResponseWriter, _ *http.Request, err error) {
			warn(err.Error())
			w.WriteHeader(http.StatusServiceUnavailable)
		},
	}
}
