package policydiff

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// GroupClients returns the identities of the workloads and gateways in both
// sets, for [Options.Clients]. podMode is the option DefaultPodMode.
func GroupClients(before, after *manifest.Set, podMode istio.Mode) Clients {
	key := func(identity string) Pair[string] {
		return Pair[string]{
			Before: proxypath.ClientKey(before, identity, podMode),
			After:  proxypath.ClientKey(after, identity, podMode),
		}
	}
	groups := [][]string{nil}
	index := map[Pair[string]]int{key(""): 0}
	for _, identity := range proxypath.ClientIdentities(before, after) {
		k := key(identity)
		if _, ok := index[k]; !ok {
			index[k] = len(groups)
			groups = append(groups, nil)
		}
		groups[index[k]] = append(groups[index[k]], identity)
	}
	// Any generated identity stands for clients that behave like an unknown one.
	if len(groups) == 1 {
		groups = nil
	}
	return Clients{groups: groups, tables: &sync.Map{}}
}

// An AccountChange is a client whose identity differs between two revisions.
type AccountChange struct {
	Before, After string // without the spiffe:// prefix
}

// AccountChanges returns the identities of the workloads and Gateways whose
// service account differs between two sets, for [Options.AccountChanges]. That
// includes those that [Renames] finds.
func AccountChanges(before, after *manifest.Set) []AccountChange {
	var all []AccountChange
	add := func(old, now istio.Object, was, is string) {
		c := AccountChange{before.Principal(old.Namespace, was), after.Principal(now.Namespace, is)}
		isChanged := was != is || old.Namespace != now.Namespace
		if isChanged && !slices.Contains(all, c) {
			all = append(all, c)
		}
	}
	renames := Renames(before, after)
	// A workload with conflicting definitions has several accounts.
	oldAccounts := map[istio.Object][]string{}
	for i := range before.Mesh.Workloads {
		w := &before.Mesh.Workloads[i]
		oldAccounts[workloadObject(w)] = append(oldAccounts[workloadObject(w)], w.ServiceAccount)
	}
	for i := range after.Mesh.Workloads {
		w := &after.Mesh.Workloads[i]
		now := workloadObject(w)
		old := cmp.Or(renames[now], now)
		was := oldAccounts[old]
		if slices.Contains(was, w.ServiceAccount) {
			add(old, now, w.ServiceAccount, w.ServiceAccount)
		} else if was != nil {
			add(old, now, was[0], w.ServiceAccount)
		}
	}
	for i := range after.Mesh.Gateways {
		g := &after.Mesh.Gateways[i]
		now := manifest.GatewayObject(g.Namespace, g.Name)
		old := cmp.Or(renames[now], now)
		if was := before.GatewayByName(old.Namespace, old.Name); was != nil && !was.IsWaypoint() && !g.IsWaypoint() {
			add(old, now, manifest.GatewayAccount(was), manifest.GatewayAccount(g))
		}
	}
	return all
}

func workloadObject(w *istio.Workload) istio.Object {
	return istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}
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
func (ev *evaluator) formerOutcomes(q query.Query, own outcomes, changes []AccountChange) []AuthzOutcome {
	var all []AuthzOutcome
	identity := istioname.TrimScheme(q.ClientIdentity)
	for _, c := range changes {
		if c.After != identity {
			continue
		}
		q.ClientIdentity = istioname.Scheme + c.Before
		if o := ev.authorizeRequest(&q); !o.equivalent(own.Before) && !o.equivalent(own.After) {
			o.qualify(", for the client's old identity " + c.Before)
			all = append(all, o)
		}
	}
	return all
}

// A Workload is a client that runs in a cluster.
type Workload struct {
	Name     string // namespace/name
	Identity string // without the spiffe:// prefix
	Address  netip.Addr

	path string // see proxypath.ClientKey
}

// Workloads returns the running workloads that may call others, for [Options.Workloads].
// Those in the mesh come first.
func Workloads(before, after *manifest.Set) (all []Workload) {
	var outside []Workload
	for i := range before.Mesh.Workloads {
		w := &before.Mesh.Workloads[i]
		one := Workload{Name: w.Namespace + "/" + w.Name, Identity: before.Principal(w.Namespace, w.ServiceAccount)}
		one.path = proxypath.ClientKey(before, one.Identity, istio.ModeUnknown) +
			proxypath.ClientKey(after, one.Identity, istio.ModeUnknown)
		if addresses := before.PodAddresses[one.Name]; addresses != nil {
			one.Address = addresses[0]
		}
		switch {
		case manifest.BelongsToWaypoint(w.Labels):
		case w.Mode != istio.NotInMesh:
			all = append(all, one)
		case w.Namespace != before.RootNamespace() && !strings.HasPrefix(w.Namespace, "kube-"):
			outside = append(outside, one)
		}
	}
	return append(all, outside...)
}

// findRealClients sets change.Workloads. It replaces the invented client of the example with
// one of them, or at a gateway, with a client from outside the mesh.
func (c *comparison) findRealClients(change *DecisionChange, requests *requestSet) {
	hasChange := func(q *query.Query) bool { return c.outcomes(q) == change.outcomes() }
	q := change.ExampleRequest
	q.ClientIdentity = ""
	proxies := c.after.listProxiesOnAllPaths()
	if len(proxies) > 0 && proxies[0].Enforcer == istio.ByGateway && hasChange(&q) {
		change.ExampleRequest = q
		return
	}
	// The workloads next to the destination are its most likely clients.
	var near, far []Workload
	for _, w := range c.options.Workloads {
		if strings.HasPrefix(w.Name, c.after.destination().Namespace+"/") {
			near = append(near, w)
		} else {
			far = append(far, w)
		}
	}
	type clientKey struct {
		identity, path string
		address        netip.Addr
	}
	results := map[clientKey]bool{}
	for _, w := range append(near, far...) {
		q.ClientIdentity = istioname.Scheme + w.Identity
		if change.ExampleRequest.SourceIP.IsValid() {
			q.SourceIP = w.Address
		}
		key := clientKey{requests.identityKey(w.Identity), w.path, q.SourceIP}
		if _, known := results[key]; !known {
			results[key] = hasChange(&q)
		}
		if results[key] && !slices.Contains(change.Workloads, w.Name) {
			if change.Workloads == nil {
				change.ExampleRequest = q
			}
			change.Workloads = append(change.Workloads, w.Name)
		}
	}
}
