package httpauthz_test

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/h2c" //nolint:staticcheck // deprecated, but servers still use it

	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestDenyMatchesEveryPathInterpretation verifies that a DENY applies to every
// way in which a handler might interpret the target, whichever spelling of the
// path the policy uses. The same is true for an exclusion (notPaths) in an
// ALLOW.
func TestDenyMatchesEveryPathInterpretation(t *testing.T) {
	for _, c := range []struct{ denied, targets string }{
		{"/café", "/café /caf%C3%A9 /caf%c3%A9 /c%61f%C3%A9 /x/../caf%C3%A9 /caf%C3%A9/ //caf%C3%A9 /caf%25C3%25A9"},
		{"/caf%C3%A9", "/café /caf%C3%A9 /caf%c3%a9"},
		{"/caf%c3%a9", "/caf%C3%A9 /caf%c3%a9"},
		{"/a b", "/a%20b /a%20b/ /x/..%2Fa%20b"},
		{"/a b/*", "/a%20b/x /a%20b%2Fx /a%2520b/x"},
		{"/a|b", "/a|b /a%7Cb /a%7cb"},
		{"/a%7Cb", "/a|b /a%7cb"},
		{"/a?b", "/a%3Fb /a%3fb"},
		{"/a#b", "/a%23b"},
		{"/a%b", "/a%25b"},
		{`/a"<b>`, "/a%22%3Cb%3E"},
		{"/[x]^y", "/[x]%5Ey /%5Bx%5D%5ey"},
		{"/@me", "/@me /%40me"},
		{"/%40me", "/@me /%40me"},
		{"/a;b", "/a;b /a%3Bb"},
		{
			"/admin", "/admin /admin/ //admin /%61dmin /x/../admin /x%2F..%2Fadmin /x/..%5Cadmin /%2561dmin " +
				"/x/%252e%252e/admin /admin%3Fx /admin%23x /admin%2F /admin;x /ADMIN /admin.",
		},
		{"/100%/admin", "/100%25/admin /100%25/%2561dmin"}, // second decoding sees a stray "%"
		{"/100%/admin", "/100%25/admi%256e"},
		{"/café/*", "/caf%C3%A9/%2e%2e/x /c%61f%c3%a9/../x"},
		{"/@me/{*}", "/%40me/a%2Fb /@me/%2e%2e"},
		{"/a b/", "/a%20b/"},
		{"/", "// /%3Fx"},
		{"*.key", "/x.key /x.key/ /x%2Ekey /x.key%3F"},
	} {
		deny := loadPolicies(t, fmt.Sprintf(`DENY: {to: [{operation: {paths: [%q]}}]}`, c.denied))
		except := loadPolicies(t, fmt.Sprintf(`ALLOW: {to: [{operation: {notPaths: [%q]}}]}`, c.denied))
		for target := range strings.FieldsSeq(c.targets) {
			for how, chain := range map[string]httpauthz.Source{"DENY of": deny, "ALLOW but": except} {
				if code, _ := serveRequestTarget(t, chain, target); code != http.StatusForbidden {
					t.Errorf("DENY %s %s: GET %s = %d, want 403", how, c.denied, target, code)
				}
			}
			code, _ := serveRequestTarget(t, loadPolicies(t, `DENY: {to: [{operation: {paths: [/other]}}]}`), target)
			if code != http.StatusOK {
				t.Errorf("GET %s with an unrelated DENY policy = %d, want 200", target, code)
			}
		}
	}
}

// TestAllowRequiresEveryPathInterpretation verifies that an ALLOW policy is
// matched against the normalized request path. If a handler could decode or
// clean that path into a different one, such as /a%2Fb into /a/b, the policy
// must allow both paths.
func TestAllowRequiresEveryPathInterpretation(t *testing.T) {
	for _, c := range []struct {
		allowed, target string
		want            int
	}{
		{"/caf%C3%A9", "/café", 200},
		{"/caf%C3%A9", "/caf%C3%A9", 200},
		{"/pub/*", "/pub/a%20b%7C%C3%A9/", 200},
		{"/pub/*", "/pub/100%25", 200},
		{"/pub/*", "/pub/a%2Fb", 200},
		{"/pub/", "/pub/", 200},
		{"/~ann", "/%7Eann", 200},
		{"/a%20b", "/a%20b", 200},
		{"/100%25", "/100%25", 200},
		{"/pub/*", "/pub/%61/../b", 200},
		{"/pub/{*}/x", "/pub/ann%40example.com/x", 200},
		// A router in front of the middleware may choose another handler for these.
		{"/pub/*", "/admin/%2e%2e/pub/a", 403},
		{"/pub/*", "/%70ub/a", 403},
		{"/pub/*", "/pub//../admin", 403},
		{"/pub/*", "/pub/../admin/%2e%2e/pub/a", 403},
		{"/pub/*", "/pub/..%2Fadmin", 403},
		{"/pub/*", "/pub/%252e%252e/admin", 403},
		{"/pub/*", "/pub/%252e%252e%252fadmin", 403},
		{"*.css", "/admin%3F.css", 403},
		{"/pub/*", "/pub/%2500", 400},
		// Beyond the limits, the beginning decides.
		{"/pub/*", "/pub/" + strings.Repeat("a", 9<<10) + "%20", 200},
		{"/pub/*", "/pub/" + strings.Repeat("1%2C2;", 9<<10), 200},
		{"/pub/*", "/pub/" + strings.Repeat("a//", 4<<10), 200},
		{"/pub/{*}", "/pub/" + strings.Repeat("a", 9<<10) + "%2Fb", 403},
		{"/pub/*", "/%70ub/" + strings.Repeat("a", 9<<10), 403},
		{"/pub/*", "/admin/%2e%2e/pub/" + strings.Repeat("a", 9<<10), 403},
		{"/pub/*", "/pub/%25252e%25252e/" + strings.Repeat("a", 9<<10), 403},
		{"/pub/*", "/pub/" + strings.Repeat("./", 5<<10) + "%2e", 403},
		{"/pub/*", "/pub/%2500" + strings.Repeat("a", 9<<10), 400},
		{"/pub/*", "/pub/" + strings.Repeat("a", 16<<10), 200},
	} {
		got, body := serveRequestTarget(t, loadPolicies(t,
			fmt.Sprintf(`ALLOW: {to: [{operation: {paths: [%q]}}]}`, c.allowed)), c.target)
		if got != c.want {
			t.Errorf("ALLOW of %s: %.40s gets %d %.60s, want %d", c.allowed, c.target, got, body, c.want)
		}
	}
}

// TestBadRequestBodyRevealsNoReason verifies that the response to an ambiguous
// request contains only the status text.
func TestBadRequestBodyRevealsNoReason(t *testing.T) {
	code, body := serveRequestTarget(t, loadPolicies(t, `ALLOW: {}`), "/%00")
	if code != http.StatusBadRequest || body != "Bad Request\n" {
		t.Errorf("GET /%%00 = %d %q, want 400 \"Bad Request\n\"", code, body)
	}
}

func serveRequestTarget(t *testing.T, source httpauthz.Source, target string) (int, string) {
	t.Helper()
	u, err := url.ParseRequestURI(target)
	testutil.NoError(t, err)
	r := httptest.NewRequest("GET", "/", nil)
	r.URL = u
	r.RequestURI = target
	w := httptest.NewRecorder()
	o := httpauthz.Options{Log: slog.New(slog.DiscardHandler)}
	o.Middleware(echoPathHandler, source).ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

// FuzzPath verifies that no request reaches the handler with a target that the
// handler could interpret as a denied path.
func FuzzPath(f *testing.F) {
	for _, s := range []string{"/a/../admin", "/%2e%2e/admin", "//admin/", "/a%2f..%5Cadmin", "/admin;x", "/.//admin",
		"/%25%32%66admin", "/a?/admin", "/%41dmin/..;/admin", "/x%3ay%40z",
		"/caf%C3%A9", "/caf\xc3\xa9/", "/a%20b%3fx", "/%2561dmin%3Fx", "/a%%20b", "/b%5C..%5ca%20b",
		"http://shop/admin", "http://u@shop:80//admin?a", "http:/admin", "http:admin", "http://shop?/admin", "*"} {
		f.Add(s)
	}
	chain := loadPolicies(f, `DENY: {to: [{operation: {paths: [/admin, "/admin/*", "/x:y@z", "/café", "/a b"]}}]}`)
	f.Fuzz(func(t *testing.T, target string) {
		u, err := url.ParseRequestURI(target)
		if err != nil {
			return
		}
		r := httptest.NewRequest("GET", "/", nil)
		r.URL = u
		r.RequestURI = target
		httpauthz.Options{
			Log: slog.New(slog.DiscardHandler),
		}.Middleware(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			read := []string{r.URL.Path, r.URL.EscapedPath(), strings.ReplaceAll(r.URL.Path, `\`, "/")}
			if again, err := url.Parse("http://other" + r.URL.Path); err == nil {
				read = append(read, again.Path)
			}
			for _, p := range read {
				p = path.Clean("/" + p)
				if p == "/admin" || strings.HasPrefix(p, "/admin/") || p == "/x:y@z" || p == "/café" || p == "/a b" {
					t.Errorf("target %q reached the handler as %q, want it denied", target, p)
				}
			}
		}), chain).ServeHTTP(httptest.NewRecorder(), r)
	})
}

// TestUnsafeUpgradesAreStripped verifies that a connection is never upgraded to
// a protocol whose requests would bypass the policies, even if the handler
// supports it. Such a request is served over HTTP/1.1. Offers of other
// protocols reach the handler if the policies allow the request.
func TestUnsafeUpgradesAreStripped(t *testing.T) {
	var offered string
	app := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		offered = r.Header.Get("Upgrade")
		_, _ = io.WriteString(w, r.Proto)
	})
	takesH2C := h2c.NewHandler(app, &http2.Server{}) //nolint:staticcheck // deprecated, but servers still use it
	s := httptest.NewServer(httpauthz.Options{Log: slog.New(slog.DiscardHandler)}.Middleware(takesH2C,
		loadPolicies(t, `DENY: {to: [{operation: {paths: [/admin]}}]}`)))
	defer s.Close()
	for _, c := range []struct{ upgrade, reaches string }{
		{"h2c", ""}, {"H2C", ""}, {"websocket, h2c", "websocket"}, {"x\r\nUpgrade: h2c", "x"}, {"TLS/1.2", ""},
		{"HTTP/2.0", ""}, {"websocket", "websocket"},
	} {
		status, body := sendRawRequest(t, s.Listener.Addr().String(),
			"GET / HTTP/1.1\r\nHost: shop\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: "+
				"AAMAAABkAAQCAAAAAAIAAAAA\r\nUpgrade: "+c.upgrade+"\r\n")
		if status != "200 OK" {
			t.Errorf(`Upgrade %q: status = %q, want "200 OK"`, c.upgrade, status)
		}
		if body != "HTTP/1.1" {
			t.Errorf(`Upgrade %q: body = %q, want "HTTP/1.1"`, c.upgrade, body)
		}
		if offered != c.reaches {
			t.Errorf("Upgrade %q: upgrade offered to the handler = %q, want %q", c.upgrade, offered, c.reaches)
		}
	}
	// net/http passes the preface of prior-knowledge HTTP/2 to the handler as a
	// request.
	status, _ := sendRawRequest(t, s.Listener.Addr().String(), "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
	if !strings.HasPrefix(status, "400") {
		t.Errorf("status of the HTTP/2 preface = %q, want 400", status)
	}
}

// TestRequestIsNotChanged verifies that Options.Request does not modify the
// caller's request.
func TestRequestIsNotChanged(t *testing.T) {
	r := httptest.NewRequest("GET", "/a/../b", nil)
	r.Header.Set("Upgrade", "h2c")
	if _, err := (httpauthz.Options{}).Request(r); err != nil {
		t.Fatal(err)
	}
	if r.Header.Get("Upgrade") != "h2c" || r.URL.Path != "/a/../b" {
		t.Errorf("after Request(), header = %v and URL = %s, want Upgrade: h2c and /a/../b unchanged", r.Header, r.URL)
	}
}

// TestRequestPassedToNextHandler verifies that the middleware passes an
// ordinary request to the wrapped handler unchanged. If the request has parts
// that policies did not check, such as a host in its URL or an h2c upgrade, the
// handler must get a copy without those parts.
func TestRequestPassedToNextHandler(t *testing.T) {
	var got *http.Request
	guarded := httpauthz.Middleware(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = r }),
		loadPolicies(t, `ALLOW: {}`))
	for _, c := range []struct {
		name         string
		url          url.URL
		sent, header http.Header
		same         bool
	}{
		{name: "a plain request", url: url.URL{Path: "/a"}, same: true},
		{
			"a WebSocket", url.URL{Path: "/a"}, http.Header{"Upgrade": {"websocket"}},
			http.Header{"Upgrade": {"websocket"}}, true,
		},
		{name: "a host in the target", url: url.URL{Host: "other", Path: "/a"}},
		{name: "a scheme in the target", url: url.URL{Scheme: "https", Path: "/a"}},
		{
			"an offer of h2c", url.URL{Path: "/a"}, http.Header{
				"Upgrade": {"h2c"}, "Http2-Settings": {"AA"}, "X-A": {"a"},
			}, http.Header{"X-A": {"a"}}, false,
		},
	} {
		r := httptest.NewRequest(http.MethodGet, "/a", nil)
		r.URL = &c.url
		r.Header = c.sent
		got = nil
		guarded.ServeHTTP(httptest.NewRecorder(), r)
		if got == nil {
			t.Errorf("%s: the handler was not called", c.name)
			continue
		}
		if same := got == r; same != c.same {
			t.Errorf("%s: handler got the original request = %t, want %t", c.name, same, c.same)
		}
		if got.URL.String() != "/a" {
			t.Errorf(`%s: URL = %q, want "/a"`, c.name, got.URL)
		}
		if !reflect.DeepEqual(got.Header, c.header) {
			t.Errorf("%s: headers = %v, want %v", c.name, got.Header, c.header)
		}
	}
}
