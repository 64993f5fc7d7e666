package compiled

import "strings"

// Identities are names of workloads as AuthorizationPolicy has them in principals: "cluster.local/ns/ingress/sa/gateway", with a "*" for
// the beginning or the end, or alone. nil are all, also who has no name.
type IdentityPatterns []string

// Include tells whether an identity, spiffe:// and a name, is one of them. It does not allocate.
func (ids IdentityPatterns) Matches(identity string) bool {
	if ids == nil {
		return true
	}
	name, ok := strings.CutPrefix(identity, "spiffe://")
	if !ok || name == "" {
		return false
	}
	for _, id := range ids {
		begin, prefixed := strings.CutSuffix(id, "*")
		end, suffixed := strings.CutPrefix(id, "*")
		switch {
		case id == name, prefixed && strings.HasPrefix(name, begin), suffixed && strings.HasSuffix(name, end):
			return true
		}
	}
	return false
}
