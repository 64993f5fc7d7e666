package compiled

import "github.com/gowaypoint/gowaypoint/internal/shared/istioname"

// IdentityPatterns is a list of patterns that match client identities. The
// syntax is that of principals in an AuthorizationPolicy, for example
// "cluster.local/ns/ingress/sa/gateway". A pattern may begin or end with the
// wildcard "*", or be just "*". A nil list matches every client, even a client
// without an identity.
type IdentityPatterns []string

// Matches reports whether identity, a URI that starts with spiffe://, matches
// one of the patterns. It does not allocate.
func (ids IdentityPatterns) Matches(identity string) bool {
	return ids == nil || istioname.MatchesAny(ids, identity)
}
