package httpauthz

import (
	"cmp"
	"net/http"
	"net/url"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// parseTarget validates and normalizes the request target of r and stores the
// result in out. If the normalized target differs from the one in r, the next
// handler also receives the normalized target.
func (o *Options) parseTarget(r *http.Request, out *parsedRequest) *requestError {
	u := r.URL
	if u == nil || u.Opaque != "" || u.User != nil {
		return badRequestf("the request target is not a path")
	}
	sent := clientURL(r)
	if r.Method == http.MethodConnect && u.Path == "" && (sent == u || u.Host != "") {
		return nil // the target is a host
	}
	// net/http does not treat "#" as the start of a fragment, but most other
	// software does.
	if strings.Contains(u.RawPath, "#") || strings.Contains(u.RawQuery, "#") || u.Fragment != "" {
		return badRequestf("the request target contains a fragment (#)")
	}
	query := ""
	if u.RawQuery != "" || u.ForceQuery {
		query = "?" + u.RawQuery
	}
	paths, forward, err := o.readPaths(r, sent)
	if err != nil {
		return err
	}
	out.authzRequest.Path = paths.normalized + query
	out.paths = paths
	if forward.relativePath() != u.EscapedPath() || u.Host != "" || u.Scheme != "" {
		out.nextHandlerRequest, err = forward.request(r, query)
	}
	return err
}

// A handlerPath is the normalized path that the next handler gets.
type handlerPath struct {
	path   string
	prefix string // that an earlier handler has removed, without a trailing slash
	// lacksSlash is true if that handler has also removed the first slash of path, as
	// StripPrefix("/static/") does.
	lacksSlash bool
}

func (p handlerPath) relativePath() string {
	if p.lacksSlash {
		return p.path[1:]
	}
	return p.path
}

// request returns a shallow copy of r with the path p and the given query. The new
// target is in origin form, without scheme and host, as most clients send it.
func (p handlerPath) request(r *http.Request, query string) (*http.Request, *requestError) {
	u, err := url.ParseRequestURI(p.path + query)
	if err != nil {
		return nil, badRequestf("cannot parse the path %q", redact.Path(p.path))
	}
	if p.lacksSlash {
		u.Path = strings.TrimPrefix(u.Path, "/")
		u.RawPath = strings.TrimPrefix(u.RawPath, "/")
	}
	out := *r
	out.URL = u
	out.RequestURI = p.prefix + p.path + query
	return &out, nil
}

// clientURL returns a URL with the path that the client sent. That is r.URL, unless a
// handler such as [http.StripPrefix] has changed its path.
func clientURL(r *http.Request) *url.URL {
	sent, _, _ := strings.Cut(r.RequestURI, "?")
	if sent == r.URL.Path || sent == "" || (r.Method == http.MethodConnect && sent[0] != '/') {
		return r.URL
	}
	u, err := url.ParseRequestURI(sent)
	if err != nil || u.Path == r.URL.Path {
		return r.URL
	}
	return u
}

// readPath validates the path of u, and returns the ways to read it.
func (o *Options) readPath(r *http.Request, u *url.URL) (routerPaths, *requestError) {
	sent := cmp.Or(u.EscapedPath(), "/")
	if sent[0] != '/' && (sent != "*" || r.Method != http.MethodOptions) {
		return routerPaths{}, badRequestf("the path %q does not start with a slash", redact.Path(sent))
	}
	path, _, ok := pathnorm.Normalize(sent, cmp.Or(o.Paths, pathnorm.Base))
	if !ok {
		return routerPaths{}, badRequestf("the path %q contains a NUL byte", redact.Path(sent))
	}
	paths := routerPaths{normalized: path, keepsSlashes: o.KeepEscapedSlashes}
	if path == "*" {
		return paths, nil
	}
	if !paths.addDecoded() {
		return routerPaths{}, badRequestf("the path %q contains a NUL byte once it is decoded", redact.Path(sent))
	}
	paths.addReceived(r, u)
	return paths, nil
}

// readPaths returns the paths that policies must allow for r, whose client has sent the
// given URL, and the path for the next handler.
func (o *Options) readPaths(r *http.Request, sent *url.URL) (routerPaths, handlerPath, *requestError) {
	whole, err := o.readPath(r, sent)
	if err != nil || sent == r.URL {
		return whole, handlerPath{path: whole.normalized}, err
	}
	prefix, isStripped := strings.CutSuffix(sent.Path, r.URL.Path)
	if !isStripped {
		rewritten, err := o.readPath(r, r.URL)
		rewritten.addAll("", whole)
		return rewritten, handlerPath{path: rewritten.normalized}, err
	}
	prefix = pathnorm.NormalizeEscapes(decodedPathEscaper.Replace(prefix))
	forward := handlerPath{path: "/", prefix: strings.TrimSuffix(prefix, "/")}
	if r.URL.Path == "" {
		return whole, forward, nil
	}
	rest := *r.URL
	if forward.lacksSlash = rest.Path[0] != '/'; forward.lacksSlash {
		rest.RawPath = "/" + receivedPath(&rest)
		rest.Path = "/" + rest.Path
	}
	// The client's path is not enough, because a ".." cannot leave a removed prefix:
	// /api/../admin reaches the handler for /api/admin.
	stripped, err := o.readPath(r, &rest)
	whole.addAll(forward.prefix, stripped)
	forward.path = stripped.normalized
	return whole, forward, err
}
