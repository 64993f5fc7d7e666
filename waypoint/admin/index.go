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
var assets embed.FS

// parts are the files that index.html asks for.
var parts = []string{"page.css", "page.js", "elements.js", "figures.js", "requests.js", "services.js"}

// policy lets the page load nothing but its own parts, so that a text that got into it as HTML could do nothing either.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

func (s *Server) helpPage(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", plainText)
	_, _ = w.Write([]byte("admin commands are:\n" + s.help()))
}

// help lists the pages, one per line.
func (s *Server) help() string {
	var b strings.Builder
	b.WriteString("  /: Admin home page\n")
	for _, p := range s.pages() {
		b.WriteString("  " + p.path + ": " + p.help)
		if p.mutates {
			b.WriteString(" (POST)")
		}
		b.WriteString("\n")
	}
	return b.String()
}

// indexPage is what `istioctl dashboard proxy` opens.
func (s *Server) indexPage(w http.ResponseWriter, _ *http.Request) {
	page, err := assets.ReadFile("page/index.html")
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	var pages strings.Builder
	for _, p := range s.pages() {
		path := html.EscapeString(p.path)
		way := `<a href="` + path + `">` + path + `</a>`
		if p.mutates {
			way = `<code>curl -X POST localhost:15000` + path + `</code>`
		}
		pages.WriteString(`<tr><td class="text">` + way + `</td><td class="text">` + html.EscapeString(p.help) + "</td></tr>\n")
	}
	w.Header().Set("Content-Type", htmlText)
	w.Header().Set("Content-Security-Policy", policy)
	_, _ = strings.NewReplacer("{name}", html.EscapeString(podName(s.src.Node().GetId())), "{state}", html.EscapeString(s.state().String()), "{pages}", pages.String()).
		WriteString(w, string(page)) // fails only if the client has gone
}

// asset answers with a file of the page.
func asset(name string) http.Handler {
	kind := map[string]string{".js": "text/javascript; charset=UTF-8", ".css": "text/css; charset=UTF-8"}[path.Ext(name)]
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		data, err := assets.ReadFile("page/" + name)
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", kind)
		_, _ = w.Write(data) // fails only if the client has gone
	})
}

// podName is the part of a node's ID that people know: NAME.NAMESPACE of type~address~NAME.NAMESPACE~domain.
func podName(id string) string {
	if parts := strings.Split(id, "~"); len(parts) == 4 {
		return parts[2]
	}
	return id
}
