package policydiff

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// judge decides for one side.
type judge struct {
	proxypath.Judge
	options  proxypath.Options
	plan     *proxypath.Plan
	policies []istio.Policy // that some proxy on the way decides by
	issuers  []string       // of tokens that are known there
	err      error          // the first, which ends everything
}

func newJudge(s Side) (*judge, error) {
	j := &judge{Judge: proxypath.Judge{Set: s.Set, Paths: s.Paths}, options: s.Options}
	var err error
	if j.plan, err = j.Plan(s.Options); err != nil {
		return nil, err
	}
	var places []int
	for _, p := range j.proxies() {
		for _, i := range s.Set.PlacesFor(&p.Target.Target) {
			if policy := &s.Set.Policies[i]; p.Target.Names(policy.Namespace, policy.Spec) {
				places = append(places, i)
			}
		}
		for _, r := range jwtsim.RulesFor(s.Set, &p.Target) {
			if !slices.Contains(j.issuers, r.Issuer) {
				j.issuers = append(j.issuers, r.Issuer)
			}
		}
	}
	slices.Sort(places)
	for _, i := range slices.Compact(places) {
		j.policies = append(j.policies, s.Set.Policies[i].Policy)
	}
	return j, nil
}

func (j *judge) proxies() []*proxypath.Proxy {
	var out []*proxypath.Proxy
	for i := range j.plan.Ways {
		for k := range j.plan.Ways[i].Proxies {
			out = append(out, &j.plan.Ways[i].Proxies[k])
		}
	}
	return out
}

// Key is the same for all targets of which the comparison has the same result. Same tells that nothing differs that could make a difference: neither who
// decides by what, nor any of the policies, of which changed tells by namespace/name.
func Key(before, after Side, changed func(policy string) bool) (key string, same bool, err error) {
	was, err := newJudge(before)
	if err != nil {
		return "", false, err
	}
	is, err := newJudge(after)
	if err != nil {
		return "", false, err
	}
	a, b := was.key(), is.key()
	same = a == b && !slices.ContainsFunc(is.policies, func(p istio.Policy) bool { return changed(p.Namespace + "/" + p.Name) })
	return a + "\n" + b, same, nil
}

// key is the same for targets and sides that decide alike if their policies are the same.
func (j *judge) key() string { return j.keyOf(j.plan) + j.routes() }

// routes is the same for sides whose routes make the same of requests.
func (j *judge) routes() string {
	var all []string
	for _, r := range j.Set.Routes(j.plan.Object) {
		all = append(all, r.Digest())
	}
	slices.Sort(all)
	return strings.Join(all, "")
}

func (j *judge) keyOf(plan *proxypath.Plan) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v %v %v %v %v", plan.Strict, j.Paths, plan.TCP, plan.Port, j.issuers)
	for _, w := range plan.Ways {
		fmt.Fprintf(&b, "\n%v", w.When != "")
		for i := range w.Proxies {
			p := &w.Proxies[i]
			fmt.Fprintf(&b, "; %v %v %v %v %v %v %v", p.Enforcer, p.Port, p.Waypoint, p.Target.TCP, p.Target.TrustDomains, len(p.Routes), p.NoIdentity)
			fmt.Fprint(&b, p.Rejection != "")
			var names []string
			for _, i := range j.Set.PlacesFor(&p.Target.Target) {
				if policy := &j.Set.Policies[i]; p.Target.Names(policy.Namespace, policy.Spec) {
					names = append(names, policy.Namespace+"/"+policy.Name)
				}
			}
			slices.Sort(names) // their order in the input says nothing
			fmt.Fprint(&b, names)
			for _, r := range jwtsim.RulesFor(j.Set, &p.Target) {
				fmt.Fprintf(&b, " %s %v %v", r.Issuer, r.Required, r.Audiences)
			}
		}
	}
	return b.String()
}

// otherWay is the same for clients about which the same proxies decide; "" if these are as for one of which nothing is known.
func (j *judge) otherWay(client string) string {
	o := j.options
	o.Client = client
	plan, err := j.Plan(o)
	if err != nil || plan == j.plan || j.keyOf(plan) == j.keyOf(j.plan) {
		return ""
	}
	if len(j.Set.Routes(plan.Object)) > 0 {
		return client // each gateway has its own
	}
	return j.keyOf(plan)
}

// target is what requests are made for: the client's side, whoever enforces the policies.
func (j *judge) target() istio.Target {
	t := istio.Target{Version: j.options.Version, TrustDomains: j.options.TrustDomains, RootNamespace: j.Set.RootNamespace(), TCP: j.plan.TCP}
	if len(t.TrustDomains) == 0 {
		t.TrustDomains = j.Set.TrustDomains()
	}
	return t
}

// swap is the judge with the other side's form of a policy in place of its own.
func (j *judge) swap(e *Edit, other *manifest.Set) *judge {
	out := *j
	out.Judge = proxypath.Judge{Set: j.Set, Paths: j.Paths, Change: func(_ *proxypath.Proxy, policies []istio.Policy) []istio.Policy {
		policies = slices.DeleteFunc(slices.Clone(policies), func(p istio.Policy) bool { return p.Namespace == e.Namespace && p.Name == e.Name })
		if p := other.Policy(e.Namespace, e.Name); p != nil {
			policies = append(policies, p.Policy)
		}
		return policies
	}}
	return &out
}

func (j *judge) decide(q *query.Query) Verdict {
	answer, err := j.Ask(j.options, q)
	if err != nil {
		j.err = err
		return Verdict{}
	}
	decision, said := answer.Decision()
	out := Verdict{Word: map[proxypath.Decision]string{proxypath.Allow: Allowed, proxypath.Deny: Denied, proxypath.Ask: Asked, proxypath.Depends: Depends}[decision]}
	if decision == proxypath.Depends {
		out.By = answer.Why()
		return out
	}
	if said == nil {
		out.By = "no policy applies"
		return out
	}
	if said.Refused != "" {
		out.By = said.Refused
		return out
	}
	switch v := said.Verdict; {
	case decision == proxypath.Ask:
		out.By, out.Source = fmt.Sprintf("%s, delegated to provider %s", name(v.Custom.Source, v.Custom.Policy), v.Custom.Source.Provider), v.Custom.Source
	case v.Policy != "":
		out.By, out.Source = name(v.Source, v.Policy), v.Source
	case !v.Allowed:
		out.By = "no ALLOW policy matches"
	case v.Stage < 0:
		out.By = "no policy applies"
	default:
		out.By = "no DENY policy matches, and there is no ALLOW policy"
	}
	if said.Enforcer != istio.ByWaypoint {
		out.By += " at " + said.String()
	}
	return out
}

func name(s authz.Source, policy string) string {
	if s.IsZero() {
		return policy
	}
	return fmt.Sprintf("%s/%s rules[%d]", s.Namespace, s.Name, s.Rule)
}
