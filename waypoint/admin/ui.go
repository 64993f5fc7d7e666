package admin

import (
	"embed"
	"html"
	"net/http"
	"path"
	"strings"
)

// assets are the page at /, which people look at: index.html is filled in here, and the script asks the other pages for figures.
//
// A template would do it with fewer words. But a program that links package text/template keeps every method of every type, which a template might call: 8 MB here.
//
//go:embed page
var uiAssets embed.FS

//go:embed page/index.html
var indexHTML string

// parts are the files that index.html asks for.
var uiAssetNames = []string{
	"page.css", "page.js", "dom.js", "format.js", "model.js", "view.js", "charts.js", "map.js", "problems.js",
	"requests.js", "services.js", "status.js",
}

// policy lets the page load nothing but its own parts, so that a text that got into it as HTML could do nothing either.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; " +
	"img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

func (s *Server) serveHelp(w http.ResponseWriter, _ *http.Request) {
	writeResponse(w, http.StatusOK, contentTypeText, "admin commands are:\n"+s.helpText())
}

// help lists the pages, one per line.
func (s *Server) helpText() string {
	var b strings.Builder
	b.WriteString("  /: Admin home page\n")
	for _, p := range s.endpoints() {
		b.WriteString("  " + p.path + ": " + p.help)
		if p.mutates {
			b.WriteString(" (POST)")
		}
		b.WriteString("\n")
	}
	return b.String()
}

// indexPage is what `istioctl dashboard proxy` opens.
func (s *Server) serveIndex(w http.ResponseWriter, _ *http.Request) {
	writeIndex(w, podName(s.sources.Node().GetId()), s.state().String(), s.endpoints())
}

// writeIndex responds with the admin UI, which links to the given endpoints.
func writeIndex(w http.ResponseWriter, name, state string, endpoints []adminEndpoint) {
	var pages strings.Builder
	for _, p := range endpoints {
		path := html.EscapeString(p.path)
		link := `<a href="` + path + `">` + path + `</a>`
		if p.mutates {
			link = `<code>curl -X POST localhost:15000` + path + `</code>`
		}
		pages.WriteString(`<tr><td class="text">` + link + `</td><td class="text">` +
			html.EscapeString(p.help) + "</td></tr>\n")
	}
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	filled := strings.NewReplacer("{name}", html.EscapeString(name), "{state}", html.EscapeString(state),
		"{pages}", pages.String())
	writeResponse(w, http.StatusOK, contentTypeHTML, filled.Replace(indexHTML))
}

// asset answers with a file of the page.
func assetHandler(name string) http.Handler {
	kind := map[string]string{
		".js": "text/javascript; charset=UTF-8", ".css": "text/css; charset=UTF-8",
	}[path.Ext(name)]
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", kind)
		http.ServeFileFS(w, r, uiAssets, "page/"+name)
	})
}

// podName is the part of a node's ID that people know: NAME.NAMESPACE of type~address~NAME.NAMESPACE~domain.
func podName(id string) string {
	if parts := strings.Split(id, "~"); len(parts) == 4 {
		return parts[2]
	}
	return id
}
