package policydiff

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/istioname"
)

// An AccountChange is a client whose identity differs between two revisions.
type AccountChange struct {
	Before, After string // without the spiffe:// prefix
}

// AccountChanges returns the identities of the workloads and Gateways whose
// service account differs between two sets, for [Options.AccountChanges].
func AccountChanges(before, after *manifest.Set) []AccountChange {
	var all []AccountChange
	add := func(namespace, was, is string) {
		c := AccountChange{before.Principal(namespace, was), after.Principal(namespace, is)}
		if was != is && !slices.Contains(all, c) {
			all = append(all, c)
		}
	}
	// A workload with conflicting definitions has several accounts.
	accounts := func(set *manifest.Set) map[[2]string][]string {
		out := map[[2]string][]string{}
		for i := range set.Mesh.Workloads {
			w := &set.Mesh.Workloads[i]
			key := [2]string{w.Namespace, w.Name}
			out[key] = append(out[key], w.ServiceAccount)
		}
		return out
	}
	old := accounts(before)
	for i := range after.Mesh.Workloads {
		w := &after.Mesh.Workloads[i]
		if was := old[[2]string{w.Namespace, w.Name}]; was != nil && !slices.Contains(was, w.ServiceAccount) {
			add(w.Namespace, was[0], w.ServiceAccount)
		}
	}
	for i := range after.Mesh.Gateways {
		g := &after.Mesh.Gateways[i]
		if was := before.GatewayByName(g.Namespace, g.Name); was != nil && !was.IsWaypoint() && !g.IsWaypoint() {
			add(g.Namespace, manifest.GatewayAccount(was), manifest.GatewayAccount(g))
		}
	}
	return all
}

// varyAccounts repeats the requests for the new identity of each client.
func (s *requestSet) varyAccounts(changes []AccountChange) {
	var groups [][]string
	for _, c := range changes {
		groups = append(groups, []string{c.After})
	}
	s.varyClients(groups)
}

// formerOutcomes returns the old outcomes of q for the clients that now send it
// with another identity. It omits those that are equivalent to either of own, the
// old and the new outcome for that identity.
func (ev *evaluator) formerOutcomes(q query.Query, own [2]AuthzOutcome, changes []AccountChange) []AuthzOutcome {
	var all []AuthzOutcome
	identity := istioname.TrimScheme(q.ClientIdentity)
	for _, c := range changes {
		if c.After != identity {
			continue
		}
		q.ClientIdentity = istioname.Scheme + c.Before
		if o := ev.authorizeRequest(&q); !o.equivalent(own[0]) && !o.equivalent(own[1]) {
			o.DecidedBy += ", for the client's old identity " + c.Before
			all = append(all, o)
		}
	}
	return all
}
