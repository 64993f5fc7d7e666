package query

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
)

// AttributeName translates the attribute of an [authz.Reason] to a name that
// requires no knowledge of Envoy. For example, it returns "client identity" for
// "filter state io.istio.peer_principal".
func AttributeName(s string) string {
	switch s {
	case "filter state " + authz.PeerPrincipal:
		return "client identity"
	case "header :method":
		return "method"
	case "header :authority":
		return "host"
	case "direct remote address":
		return "client address"
	case "remote address":
		return "client address from trusted headers"
	}
	if claim, ok := strings.CutPrefix(s, "metadata envoy.filters.http.jwt_authn payload."); ok {
		return "JWT claim " + claim
	}
	return s
}
