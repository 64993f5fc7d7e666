package policydiff

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/model/solver"
	"github.com/gowaypoint/gowaypoint/authz/x/model/witness"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Policies name Services, Gateways, ports, hosts and paths, but are meant to protect
// what is behind them. An edit can therefore open access without changing a decision.
// There is one rule for all such edits: a new access path to a backend is a detour if it
// admits a request that an old one denies, and that no old one admits.

// An accessPath is how some requests reach a backend.
type accessPath struct {
	entry istio.Object // what the client calls: a Service, or a gateway or its pods
	port  uint16       // that the client dials; 0 if it is unknown
	host  string       // the pattern of the hosts that the entry serves
	rule  *mesh.Rule   // nil if the requests take no route
	// client is the identity that all requests have. It is empty if they can have any.
	client string
	// includesPods is true if the policies of the pods count too, and not only those of
	// the waypoint or gateway.
	includesPods bool
}

// A possibleDetour is a new access path, with the old ones that it may lead around.
type possibleDetour struct {
	accessPath
	// description completes a sentence that ends with "requests that the policies deny".
	description string
	// content tells the path apart from others that have the same description. Both are
	// part of an edit's ID, so their text must not change.
	content string
	old     []accessPath
	// sameMatch holds those of old whose rule has the same match.
	sameMatch []accessPath
	// direct holds paths without a route, which show what the policies are meant to deny.
	// They admit nothing, because they may never have led to the backend.
	direct []accessPath
}

// findDetours returns an edit for each description that fits a detour.
func (e *resourceEdits) findDetours() (found []UncomparedEdit) {
	possible := slices.Concat(e.newPathsToPods(), e.newRoutes())
	if len(possible) == 0 {
		return nil
	}
	// Both revisions get the new policies, because Compare reports the edits to those.
	old := e.before
	old.Manifests = withPoliciesOf(e.before.Manifests, e.after.Manifests)
	trustDomain := e.after.Manifests.NewTarget(e.after.Options.TargetOptions).TrustDomains[0]
	s := solver.New(solver.Options{
		Default:     query.Query{ClientIdentity: witness.Stranger(trustDomain)},
		TrustDomain: trustDomain,
		Paths:       e.after.PathOptions,
	})
	search := &detourSearch{
		solver:   s,
		before:   newPathModel(old, s),
		after:    newPathModel(e.after, s),
		combined: map[verdictsKey]verdicts{},
	}
	// The search stops at the first detour with a description, so its edit covers all.
	contents := map[string][]string{}
	for i := range possible {
		c := &possible[i]
		contents[c.description] = append(contents[c.description], c.content)
	}
	described := map[string]bool{}
	for i := range possible {
		c := &possible[i]
		if described[c.description] {
			continue
		}
		if evidence, ok := search.find(c); ok {
			described[c.description] = true
			found = append(found, UncomparedEdit{
				Message: c.description + " requests that the policies deny" + evidence,
				Subject: c.description,
				Content: contents[c.description],
			})
		}
	}
	return found
}

// withPoliciesOf returns a copy of set that has the policies of other.
func withPoliciesOf(set, other *manifest.Set) *manifest.Set {
	out := set.WithPolicies(other.Policies)
	out.AbsentGateways = set.AbsentGateways
	out.Counterpart = set.Counterpart
	return out
}

// A detourSearch tests possible detours with one solver, so that they share its formulas.
type detourSearch struct {
	solver        *solver.Solver
	before, after *pathModel
	combined      map[verdictsKey]verdicts
}

// find reports whether c is or may be a detour. If so, evidence ends the sentence
// that describes it.
func (d *detourSearch) find(c *possibleDetour) (evidence string, found bool) {
	s := d.solver
	admitted, err := d.after.admission(&c.accessPath, solver.View{})
	if err != nil {
		return "", false // the comparison of the entry reports the error
	}
	takes := c.takes(s, solver.View{})
	// Most new paths repeat an old one on another host or port. Settling those first keeps
	// the cost of a long route table linear.
	if c.sameMatch != nil {
		sameMatch := d.combine(&c.accessPath, c.sameMatch)
		var gains []solver.Formula
		for level := range admitted {
			gains = append(gains, s.And(admitted[level], -sameMatch.admits[level]))
		}
		_, admitsMore := s.Solve(takes, s.Or(gains...))
		if !admitsMore && s.Err() == nil {
			return "", false
		}
	}
	old := d.combineOld(c)
	direct := d.combine(&c.accessPath, c.direct)
	for level := range admitted {
		denied := s.Or(old.denies[level], direct.denies[level])
		if denied == solver.False || denied == -admitted[level] {
			continue
		}
		q, ok := s.Solve(takes, denied, admitted[level], -old.admits[level])
		if ok {
			return d.confirm(c, q), true
		}
		if err := s.Err(); err != nil {
			return "; the search could not rule that out: " + err.Error(), true
		}
	}
	return "", false
}

// A verdicts holds the conditions that one of some paths admits a request, and that one
// does not.
type verdicts struct{ admits, denies admission }

// combine returns the verdicts of old paths on the requests that p delivers.
func (d *detourSearch) combine(p *accessPath, old []accessPath) (v verdicts) {
	s := d.solver
	var admits, denies [len(admission{})][]solver.Formula
	for i := range old {
		sent := p.translateView(&old[i])
		levels, err := d.before.admission(&old[i], sent)
		if err != nil {
			continue // the comparison of the entry reports the error
		}
		takes := old[i].takes(s, sent)
		for level, f := range levels {
			admits[level] = append(admits[level], s.And(takes, f))
			denies[level] = append(denies[level], s.And(takes, -f))
		}
	}
	for level := range admits {
		v.admits[level] = s.Or(admits[level]...)
		v.denies[level] = s.Or(denies[level]...)
	}
	return v
}

// combineOld is like combine for c.old. Possible detours that differ only in their matches
// share the result.
func (d *detourSearch) combineOld(c *possibleDetour) verdicts {
	if len(c.old) == 0 {
		return d.combine(&c.accessPath, nil)
	}
	key := verdictsKey{
		old:           &c.old[0],
		host:          c.host,
		rewrittenHost: c.rewrittenHost(),
		rewrite:       c.rule.PathRewrite(),
	}
	v, known := d.combined[key]
	if !known {
		v = d.combine(&c.accessPath, c.old)
		d.combined[key] = v
	}
	return v
}

type verdictsKey struct {
	old                 *accessPath // the first of a list
	host, rewrittenHost string
	rewrite             mesh.PathRewrite
}

// confirm describes the example q, if the evaluator agrees that c admits it and that an
// old path does not. Otherwise it returns "".
func (d *detourSearch) confirm(c *possibleDetour, q query.Query) string {
	q.Port = c.port
	q.ClientIdentity = cmp.Or(c.client, q.ClientIdentity)
	if d.after.denial(&c.accessPath, q) != "" {
		return ""
	}
	for _, old := range slices.Concat(c.old, c.direct) {
		sent, ok := c.translate(&old, q)
		if !ok || (old.rule != nil && !old.rule.Matches(&sent)) {
			continue
		}
		if by := d.before.denial(&old, sent); by != "" {
			return fmt.Sprintf(", such as %v (%s)", &q, by)
		}
	}
	return ""
}

// takes returns the condition that a request, which p sees as in v, takes p.
func (p *accessPath) takes(s *solver.Solver, v solver.View) solver.Formula {
	parts := []solver.Formula{proxypath.HostMatches(s, v, p.host)}
	if p.rule != nil {
		parts = append(parts, p.rule.Formula(s, v))
	}
	if v.PathPrefixes != nil {
		parts = append(parts, s.Has(v, solver.Path)) // it has the prefixes that are replaced
	}
	return s.And(parts...)
}

// hostOn returns the host that a request on p has on old, or "" if it has the same.
func (p *accessPath) hostOn(old *accessPath) string {
	if host := p.rewrittenHost(); host != "" && host != old.rewrittenHost() && mesh.MatchesHost(old.host, host) {
		return host
	}
	if mesh.MatchesHost(old.host, p.host) {
		return ""
	}
	return strings.Replace(old.host, "*", "any", 1)
}

func (p *accessPath) rewrittenHost() string {
	if p.rule == nil {
		return ""
	}
	return p.rule.Rewrite.Host
}

// translateView describes the requests on old that reach the backend as those on p do.
func (p *accessPath) translateView(old *accessPath) (v solver.View) {
	if own, other := p.rule.PathRewrite(), old.rule.PathRewrite(); own != other {
		v = other.Inverse().ApplyToView(own.ApplyToView(v))
	}
	if host := p.hostOn(old); host != "" {
		v.Fix(solver.Host, host)
	}
	return v
}

// translate is like [accessPath.translateView] for the request q. It returns false if it knows
// no such request.
func (p *accessPath) translate(old *accessPath, q query.Query) (query.Query, bool) {
	q.Port = old.port
	q.ClientIdentity = cmp.Or(old.client, q.ClientIdentity)
	q.Host = cmp.Or(p.hostOn(old), q.Host)
	if p.rule.PathRewrite() == old.rule.PathRewrite() {
		return q, true
	}
	inverse := old.rule.PathRewrite().Inverse()
	original, hasPrefix := inverse.Prefix.Apply(p.rule.Apply(q).Path)
	q.Path = original
	return q, hasPrefix && inverse.Opaque == ""
}

// A pathModel evaluates the paths of one revision.
type pathModel struct {
	revision  PolicyRevision
	solver    *solver.Solver
	evaluator *proxypath.Evaluator
	model     *proxypath.Model
}

func newPathModel(r PolicyRevision, s *solver.Solver) *pathModel {
	ev := &proxypath.Evaluator{Manifests: r.Manifests, Normalization: r.PathOptions}
	return &pathModel{revision: r, solver: s, evaluator: ev, model: proxypath.NewModel(ev, s)}
}

// proxies returns the proxies that count for p, for each case that the input leaves open.
func (m *pathModel) proxies(p *accessPath) (cases [][]proxypath.Proxy, port uint16, err error) {
	o := m.revision.optionsFor(p.entry, p.port)
	o.ClientIdentity = cmp.Or(p.client, o.ClientIdentity)
	plan, err := m.evaluator.PossibleProxyPaths(o)
	if err != nil {
		return nil, 0, err
	}
	for _, sequence := range plan.Paths {
		proxies := sequence.Proxies
		if i := slices.IndexFunc(proxies, isPodProxy); i >= 0 && !p.includesPods {
			proxies = proxies[:i]
		}
		cases = append(cases, proxies)
	}
	return cases, plan.DestinationPort, nil
}

func isPodProxy(p proxypath.Proxy) bool {
	return p.Enforcer == istio.BySidecar || p.Enforcer == istio.ByZtunnel
}

// An admission holds three conditions, from the weakest to the strongest: that a path admits
// a request in some case, that it does in all cases, and that it asks no provider either.
type admission [3]solver.Formula

// admission returns the conditions for the requests on p that are sent as in sent.
func (m *pathModel) admission(p *accessPath, sent solver.View) (levels admission, err error) {
	cases, port, err := m.proxies(p)
	if err != nil {
		return levels, err
	}
	if port != 0 {
		sent.Fix(solver.Port, strconv.Itoa(int(port)))
	}
	if p.client != "" {
		sent.Fix(solver.Identity, istioname.Scheme+p.client)
	}
	var passes, asks []solver.Formula
	for _, proxies := range cases {
		gate, _, err := m.model.Gate(proxies, port, sent)
		if err != nil {
			return levels, err
		}
		passes = append(passes, gate.Passes())
		asks = append(asks, gate.Asks())
	}
	s := m.solver
	always := s.And(passes...)
	return admission{s.Or(passes...), always, s.And(always, -s.Or(asks...))}, nil
}

// denial returns what keeps p from allowing q in some case, or "" if nothing does.
func (m *pathModel) denial(p *accessPath, q query.Query) string {
	cases, _, err := m.proxies(p)
	if err != nil {
		return ""
	}
	for _, proxies := range cases {
		for i := range proxies {
			result, err := m.evaluator.EvaluateAt(&proxies[i], q)
			if err == nil && result.Decision() != proxypath.Allow {
				return outcomeOf(result.Decision(), &result).DecidedBy
			}
		}
	}
	return ""
}
