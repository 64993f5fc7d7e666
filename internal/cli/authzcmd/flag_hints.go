package authzcmd

import (
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
)

// flagForAttribute returns the command-line flag that sets the named request
// attribute, such as --host, for use in a hint to the user. It returns "" for
// attributes that need no such hint, such as the method and the path, which
// always have a value.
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
