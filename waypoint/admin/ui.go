package admin

import (
	"cmp"
	"embed"
	"html"
	"net/http"
	"path"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// uiAssets holds the files of the admin UI at /. The server fills in
// index.html, and the scripts fetch their data from the other endpoints.
//
// A template would be more concise, but linking text/template keeps every
// method of every type in the binary, which would add 8 MB.
//
//go:embed page
var uiAssets embed.FS

//go:embed page/index.html
var indexHTML string

// uiAssetNames lists the files that index.html loads.
var uiAssetNames = []string{
	"page.css", "page.js", "dom.js", "format.js", "model.js", "view.js", "charts.js", "map.js", "policies.js",
	"problems.js", "request-groups.js", "request-row.js", "requests.js", "service-details.js", "services.js",
	"status.js", "connections.js", "find-problems.js", "live-requests.js", "search.js", "filter-error.js",
	"selection.js",
}

// contentSecurityPolicy lets the admin UI load only its own assets, so that a
// string injected as HTML cannot do harm.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; " +
	"img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

func (s *Server) serveHelp(w http.ResponseWriter, _ *http.Request) {
	writeResponse(w, http.StatusOK, contentTypeText, "admin commands are:\n"+s.helpText())
}

// helpText returns the list of admin endpoints, one per line.
func (s *Server) helpText() string {
	var b strings.Builder
	b.WriteString("  /: Admin home page\n")
	for _, p := range s.adminEndpoints() {
		b.WriteString("  " + p.path + ": " + p.helpText)
		if p.mutatesState {
			b.WriteString(" (POST)")
		}
		b.WriteString("\n")
	}
	return b.String()
}

// serveIndex serves the admin UI, which "istioctl dashboard proxy" opens.
func (s *Server) serveIndex(w http.ResponseWriter, r *http.Request) {
	writeIndex(w, r, indexPage{
		name:      PodName(s.dataSources.Node().GetId()),
		state:     s.envoyServerState().String(),
		command:   s.dataSources.Command,
		endpoints: s.adminEndpoints(),
	})
}

// An indexPage holds the values that the server fills into index.html.
type indexPage struct {
	name, state, command string
	endpoints            []adminEndpoint
}

// writeIndex responds to r with the admin UI.
func writeIndex(w http.ResponseWriter, r *http.Request, page indexPage) {
	var pages strings.Builder
	for _, p := range page.endpoints {
		path := html.EscapeString(p.path)
		link := `<a href="` + path + `">` + path + `</a>`
		if p.mutatesState {
			link = `<code>curl -X POST ` + html.EscapeString(query.ShellQuote(r.Host+p.path)) + `</code>`
		}
		pages.WriteString(`<tr><td class="text">` + link + `</td><td class="text">` +
			html.EscapeString(p.helpText) + "</td></tr>\n")
	}
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	filled := strings.NewReplacer("{name}", html.EscapeString(page.name), "{state}", html.EscapeString(page.state),
		"{command}", html.EscapeString(cmp.Or(page.command, "waypoint")), "{pages}", pages.String())
	writeResponse(w, http.StatusOK, contentTypeHTML, filled.Replace(indexHTML))
}

// assetHandler returns a handler that serves the named file of the admin UI.
func assetHandler(name string) http.Handler {
	kind := map[string]string{
		".js": "text/javascript; charset=UTF-8", ".css": "text/css; charset=UTF-8",
	}[path.Ext(name)]
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", kind)
		http.ServeFileFS(w, r, uiAssets, "page/"+name)
	})
}

// PodName returns the NAME.NAMESPACE part of a node ID of the form
// type~address~NAME.NAMESPACE~domain. It returns any other id unchanged.
func PodName(id string) string {
	if parts := strings.Split(id, "~"); len(parts) == 4 {
		return parts[2]
	}
	return id
}
