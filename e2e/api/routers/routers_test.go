// Package routers tests httpauthz at each depth of real routers.
package routers

import (
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/go-chi/chi/v5"
	chimiddleware "github.com/go-chi/chi/v5/middleware"

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

type middleware = func(http.Handler) http.Handler

func unchanged(h http.Handler) http.Handler { return h }

// named returns a handler that puts its name in the response.
func named(name string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Handler", name) })
}

func newServeMux(group, route middleware) http.Handler {
	api := http.NewServeMux()
	api.Handle("/api/public/", route(named("public")))
	api.Handle("/api/admin/{user}/", route(named("admin")))
	api.Handle("/api/", route(named("fallback")))
	root := http.NewServeMux()
	root.Handle("/api/", group(api))
	return root
}

func newChi(first, group, route middleware) http.Handler {
	root := chi.NewRouter()
	root.Use(first)
	root.Route("/api", func(api chi.Router) {
		api.Use(group)
		api.With(route).Handle("/public/*", named("public"))
		api.With(route).Handle("/admin/{user}/*", named("admin"))
		api.With(route).Handle("/*", named("fallback"))
	})
	return root
}

func placements(guard middleware) map[string]http.Handler {
	return map[string]http.Handler{
		"outside ServeMux":   guard(newServeMux(unchanged, unchanged)),
		"ServeMux group":     newServeMux(guard, unchanged),
		"ServeMux route":     newServeMux(unchanged, guard),
		"outside chi":        guard(newChi(unchanged, unchanged, unchanged)),
		"chi root":           newChi(guard, unchanged, unchanged),
		"chi group":          newChi(unchanged, guard, unchanged),
		"chi route":          newChi(unchanged, unchanged, guard),
		"chi with CleanPath": newChi(chimiddleware.CleanPath, unchanged, guard),
	}
}

const (
	cleanSegments = "a u1 admin a.css a%20b caf%C3%A9 caf%c3%a9 café %7Eann %61 a%2Fb a%40b 100%25 a;v=1 a+b a|b ..a"
	oddSegments   = `.. %2e%2e %2e%2e .%2E . %2e ..;x ..%2F.. %2F ..%5C ..\ %252e%252e / a|b ../.. %2e%2e/%2e%2e`
	routeSegments = "public public/a %70ublic/a public%2Fa admin admin/u1 %61dmin/u1 admin%2Fu1 api other"
)

// segments returns between 1 and limit of the space-separated choices as a path.
func segments(r *rand.Rand, choices string, limit int) string {
	all := strings.Fields(choices)
	var path strings.Builder
	for range 1 + r.IntN(limit) {
		path.WriteString("/" + all[r.IntN(len(all))])
	}
	return path.String()
}

func handlerFor(router http.Handler, path string) string {
	w := httptest.NewRecorder()
	router.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return w.Header().Get("Handler")
}

func TestOnlyAllowedHandlersRun(t *testing.T) {
	const head = "apiVersion: security.istio.io/v1\nkind: AuthorizationPolicy\nmetadata: {name: p, namespace: shop}\nspec: "
	for spec, allowsFallback := range map[string]bool{
		"{rules: [{to: [{operation: {paths: ['/api/public/*']}}]}]}":                 false,
		"{rules: [{to: [{operation: {notPaths: ['/api/admin/*']}}]}]}":               true,
		"{action: DENY, rules: [{to: [{operation: {paths: ['/api/admin/*']}}]}]}":    true,
		"{action: DENY, rules: [{to: [{operation: {paths: ['/api/admin/{**}']}}]}]}": true,
	} {
		chain, err := policyfile.Parse(head + spec)
		testutil.NoError(t, err)
		for seed, paths := range []pathnorm.Options{pathnorm.Base, pathnorm.DecodeAndMergeSlashes} {
			options := httpauthz.Options{Paths: paths, Log: slog.New(slog.DiscardHandler)}
			guard := func(next http.Handler) http.Handler { return options.Middleware(next, chain) }
			for name, router := range placements(guard) {
				r := rand.New(rand.NewPCG(uint64(seed), 1))
				for range 500 {
					path := "/api/public" + segments(r, cleanSegments, 3)
					if got := handlerFor(router, path); got != "public" {
						t.Errorf("%s, %s: %s ran the handler %q, want public", name, spec, path, got)
						break
					}
					path = "/api"
					for range r.IntN(3) {
						path += segments(r, routeSegments, 1) + segments(r, oddSegments, 2)
					}
					path += segments(r, routeSegments, 1) + segments(r, cleanSegments, 1)
					if got := handlerFor(router, path); got == "admin" || (got == "fallback" && !allowsFallback) {
						t.Errorf("%s, %s: %s ran the forbidden handler %s", name, spec, path, got)
						break
					}
				}
			}
		}
	}
}

func TestPoliciesSeeWholePathBehindStripPrefix(t *testing.T) {
	chain, err := policyfile.Parse(`{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p},
  spec: {rules: [{to: [{operation: {paths: ['/api/public/*', '/admin/*']}}]}]}}`)
	testutil.NoError(t, err)
	router := http.StripPrefix("/api", httpauthz.Middleware(named("app"), chain))
	for path, want := range map[string]string{"/api/public/a%2Fb": "app", "/api/admin/a": "", "/api/x/%2e%2e/public/a": ""} {
		if got := handlerFor(router, path); got != want {
			t.Errorf("%s ran the handler %q, want %q", path, got, want)
		}
	}
}
