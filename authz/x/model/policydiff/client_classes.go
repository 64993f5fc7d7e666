package policydiff

import (
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/model/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// The proxies on a request's path depend on its client and its port. This file
// divides all clients and ports into classes that have the same paths.

// A clientClass is a set of clients, with one identity that stands for them.
type clientClass struct {
	identity string
	former   string // the client's old identity, if that changes
	members  solver.Formula
}

func (c *comparison) clientClasses() []clientClass {
	s := c.solver
	// A known account takes precedence over what its namespace suggests.
	type kind struct {
		identity             string
		accounts, namespaces []solver.Formula
	}
	var kinds []*kind
	byKey := map[Pair[string]]*kind{}
	kindOf := func(client keyedClient) *kind {
		if byKey[client.key] == nil {
			byKey[client.key] = &kind{identity: client.identity}
			kinds = append(kinds, byKey[client.key])
		}
		return byKey[client.key]
	}
	classifier := clientClassifier{
		sets:     Pair[*manifest.Set]{c.before.Manifests, c.after.Manifests},
		options:  Pair[proxypath.ClientOptions]{c.before.pathOptions.ForClients(), c.after.pathOptions.ForClients()},
		stranger: witness.Stranger(c.settings.TrustDomains[0]),
	}
	table := c.options.Clients.table(classifier)
	groups := slices.Clone(table.groups)
	for _, identity := range c.namedGateways() {
		groups = append(groups, table.newGroup([]string{identity}))
	}
	stranger := kindOf(classifier.classify(classifier.stranger))
	for _, group := range groups {
		kindOf(group.keyedClient) // a real client makes a better example
	}
	var accounts, namespaces []solver.Formula
	for _, namespace := range table.namespaces {
		k := kindOf(namespace.keyedClient)
		member := s.Matches(solver.View{}, solver.Identity, new(authz.Contains("/ns/"+namespace.name+"/sa/")))
		k.namespaces = append(k.namespaces, member)
		namespaces = append(namespaces, member)
	}
	for _, group := range groups {
		k := kindOf(group.keyedClient)
		for _, account := range group.accounts {
			member := s.Matches(solver.View{}, solver.Identity, new(authz.Suffix("/"+account)))
			k.accounts = append(k.accounts, member)
			accounts = append(accounts, member)
		}
	}
	hasIdentity := s.Has(solver.View{}, solver.Identity)
	stranger.namespaces = []solver.Formula{s.And(hasIdentity, -s.Or(namespaces...))}
	var all []clientClass
	for _, k := range kinds {
		members := s.Or(s.Or(k.accounts...), s.And(s.Or(k.namespaces...), -s.Or(accounts...)))
		if _, account, ok := strings.Cut(c.options.SkipClient, "/"); ok {
			members = s.And(members, -s.Matches(solver.View{}, solver.Identity, new(authz.Suffix("/"+account))))
		}
		all = append(all, clientClass{identity: k.identity, members: members})
	}
	for _, change := range c.options.AccountChanges {
		all = append(all, clientClass{
			identity: change.After,
			former:   change.Before,
			members:  s.Is(solver.Identity, istioname.Scheme+change.After),
		})
	}
	return append(all, clientClass{members: -hasIdentity})
}

// namedGateways returns identities in the policies that may belong to a gateway
// that the input lacks. Package proxypath recognizes one by its name.
func (c *comparison) namedGateways() (all []string) {
	for _, r := range c.rules {
		for _, field := range r.Constraints {
			for _, value := range slices.Concat(field.Values, field.NotValues) {
				suggestsGateway := strings.Contains(value, "gateway") || strings.Contains(value, "istio")
				if field.Attribute.Kind != dnf.Source || !suggestsGateway {
					continue
				}
				matchesValue := c.translator.formula(solver.View{}, &r, field.With([]string{value}, nil))
				if q, ok := c.solver.Solve(matchesValue); ok {
					all = append(all, istioname.TrimScheme(q.ClientIdentity))
				}
			}
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// firstExamplePort is the lowest port that may stand for those that the input does not name.
const firstExamplePort uint16 = 80

// ports returns the ports that clients can dial. If that is any port, it returns
// those that the input names and one that stands for the rest, or else only 0.
func (c *comparison) ports() []uint16 {
	if c.options.Ports != nil {
		return c.options.Ports
	}
	all := slices.Clone(c.options.ExtraPorts)
	for _, r := range c.rules {
		for _, field := range r.Constraints {
			if field.Attribute.Kind != dnf.Port {
				continue
			}
			for _, value := range slices.Concat(field.Values, field.NotValues) {
				if n, err := strconv.ParseUint(value, 10, 16); err == nil && n > 0 {
					all = append(all, uint16(n))
				}
			}
		}
	}
	if all == nil {
		return []uint16{c.options.DefaultRequest.Port}
	}
	for _, plan := range []*proxypath.Chains{c.before.defaultPlan(), c.after.defaultPlan()} {
		all = append(all, plan.ListenerPorts()...)
	}
	slices.Sort(all)
	other := firstExamplePort
	for _, port := range all {
		if port == other {
			other++
		}
	}
	return append(slices.Compact(all), other)
}
