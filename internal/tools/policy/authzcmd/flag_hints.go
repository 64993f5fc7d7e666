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
	plain := reasontext.AttributeName(name)
	if strings.HasPrefix(plain, "JWT ") {
		return "--jwt"
	}
	return map[string]string{
		"source principal": "--source",
		"host":             "--host",
		"port":             "--port",
		"source IP":        "--source-ip",
		"remote IP":        "--remote-ip",
		"destination IP":   "--destination-ip",
		"SNI":              "--sni",
	}[plain]
}
