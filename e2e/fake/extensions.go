package fake

import (
	"net/http"

	"github.com/gowaypoint/gowaypoint/extend"
)

// testExtensions are the extensions that are compiled into the waypoint under
// test.
var testExtensions = []extend.Extension{
	extend.Middleware("tenant", func(c struct{ Header string }) func(http.Handler) http.Handler {
		return func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get(c.Header) == "" {
					http.Error(w, "which tenant?", http.StatusBadRequest)
					return
				}
				r.Header.Set("X-Client", extend.Of(r).Client().Identity)
				next.ServeHTTP(w, r)
			})
		}
	}),
}
