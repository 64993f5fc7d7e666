package authzcmd

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

const spiffePrefix = "spiffe://"

// flagOf is the flag that gives an attribute, "" for those that are always there.
func flagForAttribute(name string) string {
	switch plain := reasontext.AttributeName(name); plain {
	case "source principal":
		return "--source"
	case "host":
		return "--host"
	case "port":
		return "--port"
	case "source IP":
		return "--source-ip"
	case "remote IP":
		return "--remote-ip"
	case "destination IP":
		return "--destination-ip"
	case "SNI":
		return "--sni"
	default:
		if strings.HasPrefix(plain, "JWT ") {
			return "--jwt"
		}
	}
	return ""
}
