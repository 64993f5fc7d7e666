package traffic

import (
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/istioname"
)

// recordLoggedClient records the identity that the log gives the client of e.
func (pg *PolicyGenerator) recordLoggedClient(e *LogEntry) {
	if pg.loggedClients == nil {
		pg.loggedClients = map[string]bool{}
	}
	if e.ClientIdentity != "" && len(pg.loggedClients) < maxRequestKeys {
		pg.loggedClients[istioname.TrimScheme(e.ClientIdentity)] = true
	}
}

// ForeignClient returns a logged client that contradicts the trust domain that is
// assumed in policies, the result of [PolicyGenerator.Policies]. It returns "" if
// there is none, or if the policies have only identities from the log.
func (pg *PolicyGenerator) ForeignClient(policies []GeneratedPolicy) string {
	admitsWaypoint := slices.ContainsFunc(policies, func(p GeneratedPolicy) bool { return p.WaypointIdentity != "" })
	if (!admitsWaypoint && !pg.ClientIdentifiedByIP) || !pg.Mesh.AssumesTrustDomain() {
		return ""
	}
	clients := slices.DeleteFunc(slices.Sorted(maps.Keys(pg.loggedClients)), func(client string) bool {
		_, isPrincipal := istioname.ParsePrincipal(client)
		return !isPrincipal
	})
	isInMesh := func(client string) bool {
		id, _ := istioname.ParsePrincipal(client)
		return id.TrustDomain == pg.Mesh.TrustDomains()[0]
	}
	if len(clients) > 0 && !slices.ContainsFunc(clients, isInMesh) {
		return clients[0]
	}
	return pg.Mesh.ForeignPrincipalAmong(clients)
}
