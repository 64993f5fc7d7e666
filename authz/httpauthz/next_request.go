package httpauthz

import (
	"maps"
	"net/http"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/internal/guard"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// serveNext passes r, which d allows, to next. It first adds the caller to the context, and
// makes the changes of a JWT filter.
func serveNext(next http.Handler, w http.ResponseWriter, r *http.Request, d *guard.Decision) {
	if d.Forwarded == nil && !d.HasCaller() {
		next.ServeHTTP(w, r)
		return
	}
	out := r.WithContext(d.Context(r.Context()))
	for _, view := range d.Forwarded {
		applyView(out, view)
	}
	defer copyBack(r, out)
	next.ServeHTTP(w, out)
}

// withCaller returns r, or a shallow copy whose context has the caller of d.
func withCaller(r *http.Request, d *guard.Decision) *http.Request {
	if !d.HasCaller() {
		return r
	}
	return r.WithContext(d.Context(r.Context()))
}

// applyView changes the shallow copy r, but not the header or the URL that it shares.
func applyView(r *http.Request, view *setup.View) {
	if len(view.Removed) > 0 {
		header := make(http.Header, len(r.Header)+len(view.Added)/2)
		maps.Copy(header, r.Header)
		for _, name := range view.Removed {
			header.Del(name)
		}
		for i := 0; i < len(view.Added); i += 2 {
			header.Add(view.Added[i], view.Added[i+1])
		}
		r.Header = header
	}
	if view.QueryChanged {
		r.URL = new(*r.URL)
		r.URL.RawQuery = strings.TrimPrefix(view.Query, "?")
		if path, _, hasQuery := strings.Cut(r.RequestURI, "?"); hasQuery {
			r.RequestURI = path + view.Query
		}
	}
}

// copyBack gives r the fields that a handler has set in its copy for the code in front of it.
// Telemetry reads the router's pattern, and net/http deletes the files of a form.
func copyBack(r, served *http.Request) {
	if served.Pattern != r.Pattern {
		r.Pattern = served.Pattern
	}
	if served.MultipartForm != r.MultipartForm {
		r.MultipartForm = served.MultipartForm
	}
}
