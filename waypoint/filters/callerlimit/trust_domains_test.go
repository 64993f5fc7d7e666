package callerlimit

import (
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// TestPrincipalsFollowTrustDomains verifies that a running limit reads cluster.local
// as the mesh's current trust domain and aliases.
func TestPrincipalsFollowTrustDomains(t *testing.T) {
	store := newRegistry()
	store.TrustDomain = "corp.example"
	f := mustCompile(t, store, `limits: [{rate: 1/d, principals: [cluster.local/ns/batch/sa/job]}]`)
	check := func(domain string, want filter.Action) {
		t.Helper()
		x := newRequest("")
		x.Record.PeerPrincipal = "spiffe://" + domain + "/ns/batch/sa/job"
		x.Conn.FilterState.Set(filter.PeerPrincipalKey, x.Record.PeerPrincipal, filter.NotShared)
		if got := f.Request(x); got != want {
			t.Errorf("a client in %s: action %v, want %v", domain, got, want)
		}
	}
	check("corp.example", filter.Continue)
	check("corp.example", filter.Stop)
	check("old.example", filter.Continue)
	store.SetTrustDomains([]string{"corp.example", "old.example"})
	check("old.example", filter.Stop)
	check("other.example", filter.Continue)
	store.SetTrustDomains(nil)
	check("old.example", filter.Continue)
	check("corp.example", filter.Stop)
}
