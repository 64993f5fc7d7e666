package proxysetting

import "strings"

// Remedies is a set of facts that only the user can supply, and that together would
// turn a denial into an allow.
type Remedies uint8

// These are the remedies.
const (
	// TrustGateway declares the caller a gateway, which clears authz.Request.CheckCallerAddress.
	TrustGateway Remedies = 1 << iota
	// KeepSlashes sets authz.Request.KeepEscapedSlashes.
	KeepSlashes
)

// String returns the names of the proxy's settings for r, separated by commas.
func (r Remedies) String() string {
	var names []string
	if r&TrustGateway != 0 {
		names = append(names, TrustedGateways)
	}
	if r&KeepSlashes != 0 {
		names = append(names, KeepEscapedSlashes)
	}
	return strings.Join(names, ",")
}

// MarshalText returns the same text as String.
func (r Remedies) MarshalText() ([]byte, error) { return []byte(r.String()), nil }
