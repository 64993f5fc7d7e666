package proxypath

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Patch releases of Istio have changed what some policies mean. If only the minor version
// is known, this file decides a request once more for each patch that changes a policy of
// the input.

// patchReleases holds what an [Evaluator] needs to try other patch releases.
type patchReleases struct {
	// changes lists the releases that change a policy, oldest first. uppercaseChanges omits
	// those that affect no request with an uppercase method.
	changes, uppercaseChanges []istio.Version
	evaluators                map[istio.Version]*Evaluator
}

// findPatchReleases returns the changes to the policies of set among the patches of v's
// minor version. There are none if the mesh is known to run v.
func findPatchReleases(set *manifest.Set, v istio.Version) *patchReleases {
	p := &patchReleases{evaluators: map[istio.Version]*Evaluator{}}
	if v != istio.Newest && !set.Mesh.AnyPatch {
		return p
	}

	add := func(c istio.PatchChange) {
		p.changes = insertOnce(p.changes, c.Since)
		if !c.NeedsLowercaseMethod {
			p.uppercaseChanges = insertOnce(p.uppercaseChanges, c.Since)
		}
	}
	domains := set.TrustDomains()
	for i := range set.Policies {
		for _, c := range v.ChangesAtAnyProxy(&set.Policies[i].Policy, domains) {
			add(c)
		}
	}
	if c, ok := v.ChangeOfEmptySelector(); ok && len(set.MeshWideMTLSWithSelector()) > 0 {
		add(c)
	}
	return p
}

// insertOnce adds v to the sorted list, unless it is there already.
func insertOnce(list []istio.Version, v istio.Version) []istio.Version {
	i, found := slices.BinarySearch(list, v)
	if found {
		return list
	}
	return slices.Insert(list, i, v)
}

// changesFor returns the releases that may change the decision for q, oldest first.
func (p *patchReleases) changesFor(q *query.Query) []istio.Version {
	if len(p.changes) == len(p.uppercaseChanges) || q.Method != strings.ToUpper(q.Method) {
		return p.changes
	}
	return p.uppercaseChanges
}

// tryOtherReleases returns a doubt if the mesh may run a release that does not confirm r,
// the result of [Evaluator.resolveInRelease] for the other arguments.
func (e *Evaluator) tryOtherReleases(
	r *Resolution, o Options, q query.Query, clientAddresses []netip.Addr,
) (*Doubt, error) {
	emulated := cmp.Or(o.Version, e.Manifests.Mesh.Version)
	if e.patches == nil {
		e.patches = findPatchReleases(e.Manifests, emulated)
	}
	changes := e.patches.changesFor(&q)
	if len(changes) == 0 {
		return nil, nil
	}
	// The result is undecided already, and its own remedy may settle it for all releases.
	if decision, _ := r.Result.PolicyDecision(); decision == DependsOnProxyPath {
		return nil, nil
	}

	// The changes divide the patches into ranges. Each candidate stands for one of them.
	candidates := slices.Concat([]istio.Version{changes[0] - 1}, changes)
	emulatedRange := len(changes)
	if emulated != istio.Newest {
		emulatedRange, _ = slices.BinarySearch(changes, emulated+1)
	}
	var firsts []istio.Version // the candidates whose outcome differs from their predecessor's
	previous := ""
	for i, v := range candidates {
		outcome := r.outcome
		if i != emulatedRange {
			var err error
			if outcome, err = e.outcomeIn(v, o, q, clientAddresses); err != nil {
				return nil, err
			}
		}
		if outcome != previous {
			firsts = append(firsts, v)
		}
		previous = outcome
	}
	if len(firsts) == 1 {
		return nil, nil
	}
	return newReleaseDoubt(q, firsts), nil
}

// outcomeIn resolves q in release v, and returns a text that is equal for equal decisions.
func (e *Evaluator) outcomeIn(v istio.Version, o Options, q query.Query, clientAddresses []netip.Addr) (string, error) {
	other := e.patches.evaluators[v]
	if other == nil {
		other = &Evaluator{
			Manifests:            e.Manifests.WithRelease(v, false),
			Normalization:        e.Normalization,
			TransformPolicies:    e.TransformPolicies,
			SkipAuthentication:   e.SkipAuthentication,
			SkipSwitch:           true,
			AssumeVerifiedTokens: e.AssumeVerifiedTokens,
			Authenticate:         e.Authenticate,
		}
		e.patches.evaluators[v] = other
	}

	o.Version = v
	r, err := other.resolveInRelease(o, q, clientAddresses)
	if r.Doubt != nil {
		return r.Doubt.Reason(), err
	}
	return r.outcome, err
}

// newReleaseDoubt returns the doubt about q. firsts has a release for each range of patches
// with one decision, oldest first. Except for the oldest, each is the start of its range.
func newReleaseDoubt(q query.Query, firsts []istio.Version) *Doubt {
	d := &Doubt{Facts: []Fact{Release}}
	for i, v := range firsts {
		var condition string
		switch i {
		case 0:
			condition = "Istio is older than " + firsts[1].String()
		case len(firsts) - 1:
			condition = "Istio is " + v.String() + " or later"
		default:
			condition = "Istio is " + v.String() + " or later, but older than " + firsts[i+1].String()
		}
		d.Possibilities = append(d.Possibilities, Possibility{Condition: condition, Query: q, Release: v})
	}
	return d
}
