package httpauthz

import (
	"net/http"
	"slices"
	"strings"
)

// stripUnsafeUpgrades returns r without any offer to upgrade to a protocol that
// carries further requests, such as h2c or TLS within the connection. If a
// handler behind the middleware accepted such an upgrade, it would serve those
// requests without any policy check.
//
// The request itself is served over HTTP/1.1, as it is by Envoy and by any
// server that does not support the protocol (RFC 9110, section 7.8). It is not
// rejected, because Java's HttpClient sends this offer to every server.
func stripUnsafeUpgrades(r *http.Request) *http.Request {
	if len(r.Header["Upgrade"]) == 0 {
		return r
	}
	var kept []string
	offers := strings.Split(strings.Join(r.Header["Upgrade"], ","), ",")
	for _, offer := range offers {
		if !isUnsafeUpgrade(offer) {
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

func isUnsafeUpgrade(protocol string) bool {
	// As in HTTP/2.0 or TLS/1.3.
	name, _, _ := strings.Cut(strings.ToLower(strings.TrimSpace(protocol)), "/")
	return slices.Contains([]string{"h2c", "h2", "http", "tls"}, name)
}
