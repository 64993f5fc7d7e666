package httpauthz_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
)

func TestKeptSlashSatisfiesOnlyItsWildcard(t *testing.T) {
	const (
		project = `ALLOW: {to: [{operation: {paths: ["/projects/{*}"]}}]}`
		files   = `ALLOW: {to: [{operation: {paths: ["/files/*"]}}]}`
		styles  = `ALLOW: {to: [{operation: {paths: ["*.css"]}}]}`
		secrets = `DENY: {to: [{operation: {paths: ["/projects/{*}/secrets"]}}]}`
		others  = `DENY: {to: [{operation: {notPaths: ["/projects/{*}"]}}]}`
	)
	for _, c := range []struct {
		policy, target string
		want           bool
	}{
		{project, "/projects/team%2Fshop", true},
		{project, "/projects/team%2fshop;v=1", true},
		{project, "/projects/team%252Fshop", true},
		{project, "/projects/%2F", true},
		{others, "/projects/team%2Fshop", true},
		{project, "/projects/7/secrets", false},
		{project, "/projects/;a%2Fb", false},
		{project, "/projects/..%2Fadmin", false},
		{project, "/projects/%252e%252e%252fadmin", false},
		{files, "/files/..%2Fadmin", false},
		{styles, "/a%2Fb;.css", false},
		{styles, "/admin;%2F.css", false},
		{secrets, "/projects/7%2Fsecrets", false},
		{secrets, "/projects/team%2Fshop/secrets", false},
	} {
		source := loadPolicies(t, c.policy)
		r := &authz.Request{HTTP: true, Method: "GET", Authority: "cart", Path: c.target, KeepEscapedSlashes: true}
		if got := source.Current().Decide(r).Allowed; got != c.want {
			t.Errorf("%s: Decide allows %s: %t, want %t", c.policy, c.target, got, c.want)
		}
		w := httptest.NewRecorder()
		o := httpauthz.Options{Log: slog.New(slog.DiscardHandler), KeepEscapedSlashes: true}
		o.Middleware(echoPathHandler, source).ServeHTTP(w, httptest.NewRequest("GET", c.target, nil))
		if got := w.Code == http.StatusOK; got != c.want {
			t.Errorf("%s: the middleware allows %s: %t, want %t", c.policy, c.target, got, c.want)
		}
	}
}

// TestDenialNamesOptionOnlyIfItHelps applies the remedy that a denial prints.
func TestDenialNamesOptionOnlyIfItHelps(t *testing.T) {
	chain := loadPolicies(t,
		`ALLOW: {to: [{operation: {paths: ["/projects/{*}", "/spelled/a%2Fb", "/files/{*}/raw"]}}]}`,
		`DENY: {to: [{operation: {paths: ["/projects/{*}/secrets"]}}]}`)
	for target, helps := range map[string]bool{
		"/projects/a%2Fb":       true,
		"/projects/a%2fb;v=1":   true,
		"/projects/a%252Fb":     true,
		"/spelled/a%2Fb":        true,
		"/files/a%2Fb/raw":      true,
		"/projects/a%2Fsecrets": false,
		"/projects/..%2Fadmin":  false,
		"/projects/a/b":         false,
		"/x/../projects/a%2Fb":  false,
	} {
		var reason string
		o := httpauthz.Options{OnDecision: func(_ *http.Request, d httpauthz.Decision) { reason = d.Reason }}
		if _, served := serveWith(o, chain, httptest.NewRequest("GET", target, nil)); served != nil {
			t.Errorf("%s is served without the option", target)
		}
		if got := strings.Count(reason, "Options.KeepEscapedSlashes"); (got == 1) != helps || got > 1 {
			t.Errorf("%s: reason = %q, want the option named = %t", target, reason, helps)
		}
		o.KeepEscapedSlashes = true
		if _, served := serveWith(o, chain, httptest.NewRequest("GET", target, nil)); (served != nil) != helps {
			t.Errorf("%s is served with the option = %t, want %t", target, served != nil, helps)
		}
	}
}
