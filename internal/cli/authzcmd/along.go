package authzcmd

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// asked is a proxy that was asked, with what it said.
type asked struct {
	*result
	as    question         // what the proxy sees
	proxy *proxypath.Proxy // nil for a dumped chain, and where nobody enforces anything
}

// answered is the answer of one way. All of its proxies are asked, also those after a refusal, which the request does not reach.
type answered struct {
	when   string
	byPod  bool // it is one of several that are all true, for different pods
	all    []*asked
	decide int // which of them gives the verdict
}

func (o *answered) decider() *asked { return o.all[o.decide] }

// ways evaluates the request with way.Judge, like the other subcommands, and
// describes what each proxy on each possible path decides.
func (q *question) ways(c *cobra.Command) (*result, []answered, error) {
	pods, err := q.podMode()
	if err != nil {
		return nil, nil, err
	}
	options := proxypath.Options{Choice: q.Choice, Port: q.Port, Client: q.Source, Pods: pods}
	options.TCP = options.TCP || q.Query.TCP
	judge := proxypath.Judge{Set: q.set}
	plan, err := judge.Plan(options)
	if err != nil {
		return nil, nil, err
	}
	if judge.Paths, err = normalization(q.set, q.mode); err != nil {
		return nil, nil, err
	}
	proxies := map[*proxypath.Proxy]*asked{}
	for i, w := range plan.Ways {
		for j := range w.Proxies {
			if proxies[&w.Proxies[j]], err = q.prepare(plan, &w.Proxies[j], i+j == 0); err != nil {
				return nil, nil, err
			}
		}
	}
	judge.Admit = func(p *proxypath.Proxy, seen *query.Query) (string, error) { return proxies[p].admit(seen) }
	answer, err := judge.Ask(options, &q.Query)
	if err != nil {
		return nil, nil, err
	}
	var all []answered
	for i, said := range answer.Said {
		o := answered{when: plan.Ways[i].When, byPod: plan.ByPod}
		decider := proxypath.Decider(said)
		for j := range said {
			a := proxies[said[j].Proxy]
			a.describe(c, &said[j])
			if o.all = append(o.all, a); &said[j] == decider {
				o.decide = j
			}
		}
		if len(said) == 0 {
			a, err := q.nobody(plan)
			if err != nil {
				return nil, nil, err
			}
			o.all = []*asked{a}
		}
		all = append(all, o)
	}
	decision, _ := answer.Decision()
	return one(all, decision == proxypath.Depends), all, nil
}

// rewritten says what becomes of the request if it comes through a gateway whose routes change its path or host. A client that is known is no such gateway,
// or its requests are changed already.
func (q *question) rewritten(c *cobra.Command, called istio.Object) ([]string, error) {
	if q.Source != "" || q.Query.TCP {
		return nil, nil
	}
	var out []string
	for _, r := range q.set.Routes(called) {
		host, path, changed := r.Rewrite(&q.Query)
		if !changed || len(r.Gateways) == 0 {
			continue
		}
		as := *q
		as.Host, as.Path = host, path
		through, _, err := as.ways(c)
		if err != nil {
			return nil, err
		}
		out = append(out, fmt.Sprintf("this decision is for requests from inside the mesh. For requests through "+
			"gateway %s, %s (%s) rewrites the request to path %s and host %s, and the decision is %s",
			strings.Join(r.Gateways, " or "), r.Name, r.Place, path, cmp.Or(host, "none"), through.Verdict))
	}
	return out, nil
}

// prepare collects what is needed to describe a proxy's decision. For the first
// proxy it compiles all policies of the input, so that all errors are reported.
func (q *question) prepare(plan *proxypath.Plan, p *proxypath.Proxy, first bool) (*asked, error) {
	a := &asked{as: *q, proxy: p}
	s := &subject{set: q.set, target: &p.Target, tcp: p.Target.TCP || p.Enforcer == istio.ByZtunnel, port: p.Port}
	policies := q.set.PoliciesFor(&p.Target.Target)
	if first {
		s.notes, s.dialled = slices.Clone(plan.Notes), plan.Port
		policies = q.set.IstioPolicies()
	}
	if err := q.compile(s, policies); err != nil {
		return nil, err
	}
	a.as.subject, a.as.Query = s, p.Sees(q.Query)
	if a.as.Path != q.Path || a.as.Host != q.Host {
		s.notes = append(s.notes, fmt.Sprintf("a route rewrites the request, so %s sees path %s and host %s", p, a.as.Path, cmp.Or(a.as.Host, "none")))
	}
	a.result = a.as.newResult()
	return a, nil
}

// admit validates the token that the user passed, and sets the request's claims.
func (a *asked) admit(seen *query.Query) (rejection string, err error) {
	rejected, err := a.as.authenticate(a.result)
	if seen.Claims = a.as.Claims; rejected {
		return a.Because, err
	}
	return "", err
}

// describe fills in the result from what the proxy decided.
func (a *asked) describe(c *cobra.Command, said *proxypath.Said) {
	p := said.Proxy
	request, err := a.as.Request(a.as.subject.paths)
	if err == nil {
		a.Request = a.as.info(request)
	}
	switch {
	case p.Rejection != "":
		a.refuse(0, p.Rejection)
	case errors.Is(err, query.ErrPath):
		a.refuse(400, nulInPath)
	case said.Refused != "":
		a.refuse(cmp.Or(a.Status, 400), said.Refused)
	default:
		a.as.subject.chain = said.Rules.Chain
		a.as.describe(c, a.result, said.Request)
	}
	if p.Enforcer != istio.ByWaypoint {
		who := p.String()
		if p.Waypoint != "" {
			who += ", which sees the waypoint " + p.Waypoint + " as the client"
		}
		a.Because = "at " + who + ": " + a.Because
		if p.Enforcer == istio.ByZtunnel && a.Verdict == "DENY" && p.Rejection == "" {
			a.atZtunnel(p)
		}
		a.By = &proxyInfo{Kind: p.Enforcer.String(), Name: p.At.String(), Client: a.as.Source}
	}
}

// atZtunnel says how a refusal of a ztunnel shows.
func (a *asked) atZtunnel(p *proxypath.Proxy) {
	a.Details = "connection closed due to policy rejection: allow policies exist, but none allowed"
	if a.Policy != nil {
		a.Details = "connection closed due to policy rejection: explicitly denied by: " + a.Policy.Namespace + "/" + a.Policy.Name
	}
	if p.Waypoint != "" && !p.Target.TCP {
		a.Status = 503 // the waypoint's, which finds no way on
	}
}

// nobody is the answer where no proxy has any policy. What is wrong with the input is told all the same.
func (q *question) nobody(plan *proxypath.Plan) (*asked, error) {
	t := manifest.Target{Object: plan.Object, Target: istio.Target{Version: q.Version, RootNamespace: q.set.RootNamespace(), Objects: []istio.Object{plan.Object}}}
	s := &subject{set: q.set, target: &t, port: plan.Port, dialled: plan.Port, tcp: q.TCP, notes: plan.Notes}
	if err := q.compile(s, q.set.IstioPolicies()); err != nil {
		return nil, err
	}
	s.chain, s.unguarded = nil, true
	a := &asked{as: *q}
	a.as.subject, a.as.Port = s, plan.Port
	var err error
	a.result, err = a.as.ask(nil)
	return a, err
}

// spokesman is the way that tells most where all say the same: the first on which there are policies.
func spokesman(all []answered) *answered {
	for i := range all {
		if len(all[i].decider().as.subject.chain) > 0 {
			return &all[i]
		}
	}
	return &all[0]
}

// one combines the results of all possible paths. If they differ, the verdict is
// DEPENDS.
func one(all []answered, differ bool) *result {
	path := spokesman(all)
	first := path.decider()
	out := *first.result
	// A dry-run denial matters at any proxy, not only at the one that decides.
	for _, a := range path.all {
		if out.Verdict == "ALLOW" && !out.deniedByDryRun() && a.deniedByDryRun() {
			out.DryRunDeny, out.DryRunAllow = a.DryRunDeny, a.DryRunAllow
		}
	}
	if differ {
		out = result{Verdict: depends, For: first.For, Request: first.Request}
		out.Because = "the decision depends on which proxies enforce the policies, and the input does not show that"
		if path.byPod {
			out.Because = "the decision differs between pods"
		}
	}
	out.Notes, out.Warnings = nil, nil
	for i := range all {
		o := &all[i]
		for _, a := range o.all {
			out.Notes, out.Warnings = union(out.Notes, a.Notes), union(out.Warnings, a.Warnings)
		}
		if len(all) > 1 {
			d := o.decider()
			out.Possibilities = append(out.Possibilities, possibility{When: o.when, Verdict: d.Verdict, Because: d.Because, Policy: d.Policy, Nearest: d.Nearest, By: d.By})
		}
	}
	switch {
	case all[0].byPod:
	case out.Verdict == depends && slices.ContainsFunc(all, func(o answered) bool { return proxypath.IsAboutPort(o.when) }):
		out.Because = "the decision depends on the port or on which PeerAuthentication applies"
		out.Notes = append(out.Notes, "specify the port with --port, and pass only the PeerAuthentications that are applied")
	case out.Verdict == depends:
		out.Notes = append(out.Notes, "add the Service, its Namespace and its pods to the input, or set the data "+
			"plane mode with --pods ambient or --pods sidecar")
	case len(all) > 1:
		out.Notes = append(out.Notes, fmt.Sprintf("the input does not show which proxies enforce the policies, but "+
			"the decision is the same for all %d possible setups", len(all)))
	}
	return &out
}

func union(a, b []string) []string {
	for _, s := range b {
		if !slices.Contains(a, s) {
			a = append(a, s)
		}
	}
	return a
}
