package admin

import (
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// requireLocalClient wraps a handler so that it serves only clients on this
// machine. It identifies the client by its socket address, because a client can
// forge headers such as X-Forwarded-For.
//
// It also rejects requests that a local browser, or one behind a port-forward,
// sends on behalf of another web site. Checking the Host header detects DNS
// rebinding, where the site's own host name resolves to this address. Checking
// the Origin header detects cross-origin requests.
func requireLocalClient(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !isFromLoopback(r):
			http.Error(w, "Only requests from localhost are allowed", http.StatusForbidden)
		case r.Host != "" && !isLoopbackHost(r.Host): // HTTP/1.0 may omit Host; browsers never do
			http.Error(w, "The Host header must be localhost or a loopback address", http.StatusForbidden)
		case !isSameOrigin(r):
			http.Error(w, "Cross-site requests are not allowed", http.StatusForbidden)
		default:
			next.ServeHTTP(w, r)
		}
	})
}

func isFromLoopback(r *http.Request) bool {
	a, err := netip.ParseAddrPort(r.RemoteAddr)
	return err == nil && a.Addr().Unmap().IsLoopback()
}

// isLoopbackHost reports whether the Host header value host is localhost or a
// loopback address, with or without a port.
func isLoopbackHost(host string) bool {
	u := url.URL{Host: host}
	name := u.Hostname()
	if strings.EqualFold(strings.TrimSuffix(name, "."), "localhost") {
		return true
	}
	a, err := netip.ParseAddr(name)
	return err == nil && a.Unmap().IsLoopback()
}

// isSameOrigin reports whether r has no Origin header, or an Origin that
// matches its Host.
func isSameOrigin(r *http.Request) bool {
	origins := r.Header["Origin"]
	if len(origins) == 0 {
		return true
	}
	u, err := url.Parse(origins[0])
	return err == nil && len(origins) == 1 && u.Host != "" && u.Host == r.Host
}

// requirePOST returns a handler that passes POST requests to the handler next,
// and responds with 405 to all other methods.
func requirePOST(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			w.Header().Set("Allow", http.MethodPost)
			http.Error(w, "Method "+r.Method+" not allowed, POST required.", http.StatusMethodNotAllowed)
			return
		}
		next.ServeHTTP(w, r)
	})
}
