// Package policydiff compares two sets of policies by what they decide: it asks both of them the same witnesses (package
// witness) and groups the requests whose verdict changes by the policies that decide.
//
//	target := way.Options{Choice: manifest.Choice{For: "Service/shop/cart"}}
//	report, err := policydiff.Compare(policydiff.Side{Set: old, Options: target}, policydiff.Side{Set: new, Options: target}, policydiff.Options{})
//	for _, c := range report.Changes {
//		fmt.Println(c)
//	}
//
// That no change is found is no proof that there is none; [Report.Coverage] says how far the search went.
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package policydiff

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/witness"
)

// Side is one of the two sets, with the question what to compare for: the same target on both sides.
type Side struct {
	Set         *manifest.Set
	PathOptions pathnorm.Options // the mesh's normalisation
	Options     proxypath.Options
}

// Options of Compare.
type Options struct {
	// Defaults is what a request has where no policy cares; see witness.Options.
	Defaults query.Query
	// Ports that clients can dial; nil: any.
	Ports []uint16
	// Clients may go other ways than those that policies name: see way.Clients.
	Clients []string
	// Limit bounds the requests; 0 is witness.DefaultLimit.
	Limit int
}

// Report is what changes for one target.
type Report struct {
	Changes []Change `json:"changes"`
	// Edits are the policies that were added, removed or changed and that apply to the target on either side.
	Edits    []PolicyEdit     `json:"edits"`
	Coverage witness.Coverage `json:"coverage"`
}

// Change is every request found whose verdict changes from one to another for the same reasons.
type Change struct {
	Before Decision `json:"before"`
	After  Decision `json:"after"`
	// Witness is the simplest of the requests.
	Witness query.Query `json:"-"`
	// Flags ask for the witness with waypoint authz check.
	Flags []string `json:"flags"`
	// Requests counts them.
	RequestCount int `json:"requests"`

	samples []query.Query // for asking which edits are at work
}

// Verdict is what one side says.
type Decision struct {
	// Word is ALLOWED, DENIED, ASKED when the request passes if an extension provider agrees, or DEPENDS where the input does not tell who enforces the
	// policies, and that matters.
	Result string `json:"verdict"`
	// By says who decided: a policy and rule such as shop/readers rules[0], or in words what did not match.
	DecidedBy string `json:"by"`
	// Source is the policy's rule; zero when none matched.
	Source authz.Source `json:"source,omitzero"`
}

// The words of verdicts.
const (
	Allowed   = "ALLOWED"
	Denied    = "DENIED"
	Delegated = "ASKED"
	Depends   = "DEPENDS"
)

// Edit is a policy that is not the same on both sides.
type PolicyEdit struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	Kind      string `json:"what"` // added, removed or changed
	// Effect tells whether any of the changes would not be there without this edit.
	HasEffect bool `json:"effect"`
}

func (c Change) String() string {
	return fmt.Sprintf("%s -> %s  %s -> %s: %v", c.Before.Result, c.After.Result, c.Before.DecidedBy,
		c.After.DecidedBy, &c.Witness)
}

// Compare asks both sides. An error is one of the policies.
func Compare(before, after Side, o Options) (*Report, error) {
	was, err := newSideEvaluator(before)
	if err != nil {
		return nil, fmt.Errorf("before: %w", err)
	}
	is, err := newSideEvaluator(after)
	if err != nil {
		return nil, fmt.Errorf("after: %w", err)
	}
	for side, j := range map[string]*sideEvaluator{"before": was, "after": is} {
		for _, p := range j.proxies() {
			if _, err := j.RulesFor(p); err != nil {
				return nil, fmt.Errorf("%s: %w", side, err)
			}
		}
	}
	edits, changed := diffPolicies(was.policies, is.policies)
	report := &Report{Edits: edits}
	if len(edits) == 0 && was.key() == is.key() {
		return report, nil
	}
	issuers := slices.Concat(was.issuers, is.issuers)
	found, err := witness.Generate(withServicePorts(changed, o.Ports, was, is), witness.Options{
		Target: is.witnessTarget(), PathOptions: after.PathOptions, Defaults: o.Defaults, Issuers: issuers,
		Ports: o.Ports, Limit: o.Limit,
	})
	if err != nil {
		return nil, err
	}
	plain := len(found.Queries)
	found.Queries = append(found.Queries, preRewriteRequests(found.Queries, was, is)...)
	perClient := slices.Concat(found.Queries[:min(plain, maxRequestsPerClient)], found.Queries[plain:])
	const maxClientsPerPath = 3 // policies may tell them apart, but each of a hundred gateways would take too long
	tried := map[[2]string]int{{}: maxClientsPerPath}
	for _, client := range o.Clients {
		pathKeys := [2]string{was.clientPathKey(client), is.clientPathKey(client)}
		if tried[pathKeys]++; tried[pathKeys] > maxClientsPerPath {
			continue
		}
		for _, q := range perClient {
			q.Source = client
			found.Queries = append(found.Queries, q)
		}
	}
	found.Coverage.Requests = len(found.Queries)
	report.Coverage = found.Coverage
	at := map[[2]Decision]int{}
	for i := range found.Queries {
		q := &found.Queries[i]
		pair := [2]Decision{was.decide(q), is.decide(q)}
		if pair[0].Result == pair[1].Result &&
			(pair[0].Result != Delegated || pair[0].Source.Provider == pair[1].Source.Provider) {
			continue
		}
		j, known := at[pair]
		if !known {
			j = len(report.Changes)
			at[pair] = j
			report.Changes = append(report.Changes, Change{Before: pair[0], After: pair[1], Witness: *q})
		}
		c := &report.Changes[j]
		if c.RequestCount++; len(c.samples) < maxSamplesPerChange {
			c.samples = append(c.samples, *q)
		}
		// Plain requests come first in the search; a later one is simpler only if it says less.
		if queryComplexity(q) < queryComplexity(&c.Witness) {
			c.Witness = *q
		}
	}
	for i := range report.Changes {
		report.Changes[i].Flags = report.Changes[i].Witness.Args()
	}
	// What opens comes first: it is what a reviewer must not miss.
	slices.SortStableFunc(report.Changes, func(a, b Change) int {
		return cmp.Or(-cmp.Compare(a.After.permissiveness(), b.After.permissiveness()),
			cmp.Compare(a.Before.DecidedBy, b.Before.DecidedBy), cmp.Compare(a.After.DecidedBy, b.After.DecidedBy))
	})
	for i := range report.Edits {
		if err := report.markEffect(&report.Edits[i], was, is); err != nil {
			return nil, err
		}
	}
	return report, nil
}

// rewritten are requests that routes make into those of the search: the constants of policies are what a proxy sees, and not what a client sends.
func preRewriteRequests(all []query.Query, sides ...*sideEvaluator) []query.Query {
	var out []query.Query
	for i := 0; i < len(all) && len(out) < maxRequestsPerClient; i++ {
		for _, j := range sides {
			for _, r := range j.Set.Routes(j.plan.Destination) {
				if !all[i].TCP {
					out = append(out, r.InverseRequests(all[i])...)
				}
			}
		}
	}
	return out
}

// weight is how much a query says. That a client has no identity is more to believe than that it has one.
func queryComplexity(q *query.Query) int {
	n := len(q.Args())
	if q.Source == "" {
		n += 3
	}
	return n
}

// maxKept bounds the requests of a change that are asked again for each edit.
const maxSamplesPerChange = 50

// maxElsewhere bounds the requests that are made again for each client that goes another way: those that show each rule come first.
const maxRequestsPerClient = 5000

// ascribe finds out whether an edit is at work: whether on either side some verdict of a change would be another if this policy
// were as it is on the other side.
func (r *Report) markEffect(e *PolicyEdit, was, is *sideEvaluator) error {
	for _, side := range [][2]*sideEvaluator{{was, is}, {is, was}} {
		swapped := side[0].withPolicyFrom(e, side[1].Set)
		for _, c := range r.Changes {
			for i := range c.samples {
				a, b := swapped.decide(&c.samples[i]).Result, side[0].decide(&c.samples[i]).Result
				if err := cmp.Or(swapped.err, side[0].err); err != nil {
					return err
				}
				if a != b {
					e.HasEffect = true
					return nil
				}
			}
		}
	}
	return nil
}

func (v Decision) permissiveness() int {
	return map[string]int{Denied: 0, Depends: 1, Delegated: 2, Allowed: 3}[v.Result]
}

// editsOf compares by name, and lists all policies of both sides with those that differ first.
func diffPolicies(before, after []istio.Policy) (edits []PolicyEdit, all []istio.Policy) {
	var same []istio.Policy
	byName := func(list []istio.Policy) map[[2]string]*istio.Policy {
		out := make(map[[2]string]*istio.Policy, len(list))
		for i := range list {
			out[[2]string{list[i].Namespace, list[i].Name}] = &list[i]
		}
		return out
	}
	was, is := byName(before), byName(after)
	for i := range before {
		p := &before[i]
		switch o := is[[2]string{p.Namespace, p.Name}]; {
		case o == nil:
			edits, all = append(edits, PolicyEdit{Namespace: p.Namespace, Name: p.Name, Kind: "removed"}),
				append(all, *p)
		case !proto.Equal(o.Spec, p.Spec) || o.Annotations[istio.DryRun] != p.Annotations[istio.DryRun]:
			edits, all = append(edits, PolicyEdit{Namespace: p.Namespace, Name: p.Name, Kind: "changed"}),
				append(all, *p, *o)
		default:
			same = append(same, *p)
		}
	}
	for i := range after {
		if p := &after[i]; was[[2]string{p.Namespace, p.Name}] == nil {
			edits, all = append(edits, PolicyEdit{Namespace: p.Namespace, Name: p.Name, Kind: "added"}), append(all, *p)
		}
	}
	return edits, append(all, same...)
}

// Opens is above zero for a change that lets more through, below zero for one that lets through less.
func (c *Change) PermissivenessDelta() int {
	return c.After.permissiveness() - c.Before.permissiveness()
}
