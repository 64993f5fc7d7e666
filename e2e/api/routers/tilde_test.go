package routers

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/go-chi/chi/v5"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// chi does not decode %7E, so it passes over a route with "~".
func TestEscapedTildeRunsNoOtherHandler(t *testing.T) {
	chain, err := policyfile.Parse(`{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: a},
  spec: {rules: [{to: [{operation: {paths: ["/~ann/*", "/pub/*"]}}]}]}}`)
	testutil.NoError(t, err)
	guarded := httpauthz.Middleware(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}), chain)
	router := chi.NewRouter()
	for _, pattern := range []string{"/~ann/*", "/pub/*", "/{user}/settings", "/*"} {
		router.Handle(pattern, guarded)
	}
	mux := http.NewServeMux()
	mux.Handle("/{user}/", guarded)
	for _, c := range []struct {
		router http.Handler
		path   string
		want   int
	}{
		{router, "/~ann/a", 200},
		{router, "/pub/%7Eann", 200},
		{router, "/%7Eann/a", 403},
		{router, "/%7eann/settings", 403},
		{mux, "/%7Eann/a", 200},
		{guarded, "/%7Eann/a", 200},
	} {
		w := httptest.NewRecorder()
		c.router.ServeHTTP(w, httptest.NewRequest(http.MethodGet, c.path, nil))
		if w.Code != c.want {
			t.Errorf("GET %s through %T = %d, want %d", c.path, c.router, w.Code, c.want)
		}
	}
}
