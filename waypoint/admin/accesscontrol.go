package admin

import (
	"net/http"
	"net/netip"
	"net/url"
	"strings"
)

// localOnly refuses requests that come from another machine, or on behalf of another site. Only the address of the socket counts for the first: a header such
// as X-Forwarded-For is the client's to write.
//
// A browser on this machine, or on one with a port-forward, is local, too, and the pages that it shows are anybody's. Such a page may ask under a name of its own
// that it has made to lead here (DNS rebinding), which Host tells, or openly, which Origin tells.
func localOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !isFromLoopback(r):
			http.Error(w, "Only requests from localhost are allowed", http.StatusForbidden)
		case r.Host != "" && !isLoopbackHost(r.Host): // HTTP/1.0 may leave it out, and no browser does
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

// isLoopback reads a Host header: localhost or a loopback address, with or without a port.
func isLoopbackHost(host string) bool {
	u := url.URL{Host: host}
	name := u.Hostname()
	if strings.EqualFold(strings.TrimSuffix(name, "."), "localhost") {
		return true
	}
	a, err := netip.ParseAddr(name)
	return err == nil && a.Unmap().IsLoopback()
}

// ownOrigin tells that no page asks, or one that came from here.
func isSameOrigin(r *http.Request) bool {
	origins := r.Header["Origin"]
	if len(origins) == 0 {
		return true
	}
	u, err := url.Parse(origins[0])
	return err == nil && len(origins) == 1 && u.Host != "" && u.Host == r.Host
}

// postOnly refuses other methods.
func postOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			w.Header().Set("Allow", http.MethodPost)
			http.Error(w, "Method "+r.Method+" not allowed, POST required.", http.StatusMethodNotAllowed)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// sameOrigin refuses what a browser changes on behalf of another site's page (a form that posts to a forwarded port). Clients that
// are no browsers send neither Sec-Fetch-Site nor Origin and pass.
func rejectCrossOrigin(next http.Handler) http.Handler {
	return http.NewCrossOriginProtection().Handler(next)
}
