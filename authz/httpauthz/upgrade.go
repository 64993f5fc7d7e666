package httpauthz

import (
	"net/http"
	"slices"
	"strings"
)

// withoutRequestsInside takes an offer off the request to go on in a protocol that has requests of its own: h2c, and TLS within the connection. A handler
// behind the guard that took it would serve them, and no policy would be asked. The request itself is answered over HTTP/1.1, as it would be by a
// server that does not know the protocol (RFC 9110, section 7.8), and by Envoy: Java's HttpClient makes the offer to every server.
func stripUnsafeUpgrades(r *http.Request) *http.Request {
	var kept []string
	offers := strings.Split(strings.Join(r.Header["Upgrade"], ","), ",")
	for _, offer := range offers {
		if !carriesRequests(offer) {
			kept = append(kept, offer)
		}
	}
	if len(kept) == len(offers) {
		return r
	}
	out := *r
	out.Header = r.Header.Clone()
	out.Header.Del("Http2-Settings")
	out.Header.Del("Upgrade")
	if len(kept) > 0 {
		out.Header.Set("Upgrade", strings.TrimSpace(strings.Join(kept, ",")))
	}
	return &out
}

func carriesRequests(protocol string) bool {
	name, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(protocol)), "/") // HTTP/2.0, TLS/1.3
	return slices.Contains([]string{"h2c", "h2", "http", "tls"}, name)
}
