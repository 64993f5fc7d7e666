package manifest

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

var shorthandPattern = lazyregexp.New(`^([a-z0-9-]+)/([a-z0-9.-]+)$`)

// ExpandClient returns the identity of a client that is written as
// NAMESPACE/ACCOUNT. It returns any other client unchanged. The trust domain is
// the first of trustDomains, or else the mesh's.
func (s *Set) ExpandClient(client string, trustDomains []string) string {
	m := shorthandPattern().FindStringSubmatch(client)
	if m == nil {
		return client
	}
	return slices.Concat(trustDomains, s.TrustDomains())[0] + "/ns/" + m[1] + "/sa/" + m[2]
}
