package httpauthz_test

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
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
