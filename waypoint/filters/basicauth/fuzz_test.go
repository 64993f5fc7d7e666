package basicauth

import (
	"net/http"
	"strings"
	"testing"

	basicv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/basic_auth/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// FuzzCredentials verifies that the filter accepts a header only if net/http
// finds the same user in it, with the right password.
func FuzzCredentials(f *testing.F) {
	for _, credentials := range []string{"ann:secret", "bob:", "ann:", ":", "bob::"} {
		f.Add(basicAuthHeader(credentials))
	}
	config := &basicv3.BasicAuth{Users: inlineUsers(), ForwardUsernameHeader: "x-user"}
	basicAuth := filtertest.MustCompile(f, NewHTTPCompiler(metrics.NewStats()), "basic", config)
	passwords := map[string]string{"ann": "secret", "bob": ""}
	f.Fuzz(func(t *testing.T, value string) {
		x := filtertest.New("GET", "/")
		x.Request.Fields.Append("authorization", value)
		if basicAuth.Request(x) != filter.Continue {
			return
		}
		// net/http requires padding. Both valid credentials need two characters.
		padded := strings.TrimRight(value, "=") + "=="
		request := http.Request{Header: http.Header{"Authorization": {padded}}}
		user, password, _ := request.BasicAuth()
		if want, known := passwords[user]; !known || password != want {
			t.Errorf("%q was accepted, but has user %q and password %q", value, user, password)
		}
		if got, _ := x.Request.Get("x-user"); got != user {
			t.Errorf("x-user for %q = %q, want %q", value, got, user)
		}
	})
}
