package proxypath

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/pathnorm"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Judge says of requests which proxies they meet, as whom, and what each of these decides. It keeps what it has found and compiled for the next request,
// so that it is for one goroutine. Its fields are not changed after the first question.
type Judge struct {
	Set   *manifest.Set
	Paths pathnorm.Options
	// Change gives the policies that a proxy decides by, made of those that it has; nil leaves them.
	Change func(*Proxy, []istio.Policy) []istio.Policy
	// NoTokens leaves out what RequestAuthentications demand.
	NoTokens bool
	// Admit, if set, replaces the built-in token handling. It is called once for each
	// proxy, in order, and may set the claims of the request as that proxy sees it.
	// It returns the reason if the request is rejected before policies are evaluated.
	Admit func(p *Proxy, seen *query.Query) (rejection string, err error)

	plans map[planKey]*Plan
	kinds map[kindKey]string
	rules map[string]*Rules
	of    map[*Proxy]*Rules
}

type planKey struct {
	target, waypoint, client string
	port                     uint16
	tcp, exact               bool
	pods                     istio.Mode
}

type kindKey struct {
	called istio.Object
	client string
}

// most bounds what is kept for the next request. Logs name more Services and clients than fit into memory.
const most = 10_000

// Rules are what a proxy decides by.
type Rules struct {
	Chain  authz.Chain
	Tokens []jwtsim.Rule
}

// Answer is what becomes of a request.
type Answer struct {
	*Plan
	// Said is what the proxies of each of the plan's ways say.
	Said [][]Said
}

// Said is what a proxy says. Also those after a refusal are asked, which the request does not reach.
type Said struct {
	*Proxy
	Rules *Rules
	// Request is the request as the proxy sees it; nil where it is Refused.
	Request *authz.Request
	// Refused says why it is refused before any policy is asked, such as for its token; "" if policies decide.
	Refused string
	Verdict authz.Verdict
}

// Decision is what becomes of a request in a word.
type Decision string

// The decisions.
const (
	Allow   Decision = "ALLOW"
	Deny    Decision = "DENY"
	Ask     Decision = "ASK"     // it passes if an extension provider (action CUSTOM) agrees
	Depends Decision = "DEPENDS" // on what the input does not tell, or on the pod that it goes to
)

// Ask asks all proxies on all ways that a request may take. Of the options Client, Port and TCP are the request's.
//
// An error is one of the policies, or says that it is not clear what is called.
func (j *Judge) Ask(o Options, q *query.Query) (*Answer, error) {
	o.Client, o.Port, o.TCP = q.Source, q.Port, o.TCP || q.TCP
	plan, err := j.Plan(o)
	if err != nil {
		return nil, err
	}
	out := &Answer{Plan: plan}
	for i := range plan.Ways {
		w := &plan.Ways[i]
		said := make([]Said, len(w.Proxies))
		for k := range w.Proxies {
			if said[k], err = j.ask(&w.Proxies[k], q); err != nil {
				return nil, err
			}
		}
		out.Said = append(out.Said, said)
	}
	return out, nil
}

func (j *Judge) ask(p *Proxy, q *query.Query) (Said, error) {
	out := Said{Proxy: p}
	var err error
	if out.Rules, err = j.Rules(p); err != nil {
		return out, err
	}
	seen := p.Sees(*q)
	switch {
	case j.Admit != nil:
		out.Refused, err = j.Admit(p, &seen)
	case !j.NoTokens && !seen.TCP:
		out.Refused = jwtsim.Admit(&seen, j.Set, out.Rules.Tokens)
	}
	if out.Refused = cmp.Or(p.Rejection, out.Refused); out.Refused != "" || err != nil {
		return out, err
	}
	request, err := seen.Request(j.Paths)
	if err != nil {
		out.Refused = err.Error()
		return out, nil //nolint:nilerr // it is the answer
	}
	out.Request, out.Verdict = request, out.Rules.Chain.Decide(request)
	return out, nil
}

// Plan is Find for one question after another.
func (j *Judge) Plan(o Options) (*Plan, error) {
	client := o.Client
	o.Client = ""
	plan, err := j.plan(planKey{target: o.For}, o)
	if err != nil || client == "" {
		return plan, err
	}
	key := kindKey{plan.Object, client}
	kind, known := j.kinds[key]
	if !known {
		if j.kinds == nil || len(j.kinds) >= most {
			j.kinds = map[kindKey]string{}
		}
		kind = clientOf(j.Set, plan.Object, client).kind()
		j.kinds[key] = kind
	}
	if kind == "" { // nothing is known of it: it is as any other
		return plan, nil
	}
	o.Client = client
	return j.plan(planKey{target: o.For, client: kind}, o)
}

func (j *Judge) plan(key planKey, o Options) (*Plan, error) {
	key.waypoint, key.port, key.tcp, key.exact, key.pods = o.Waypoint, o.Port, o.TCP, o.Exact, o.Pods
	if plan := j.plans[key]; plan != nil {
		return plan, nil
	}
	plan, err := Find(j.Set, o)
	if err != nil {
		return nil, err
	}
	if j.plans == nil || len(j.plans) >= most {
		j.plans, j.of = map[planKey]*Plan{}, nil
	}
	j.plans[key] = plan
	return plan, nil
}

// Rules are those of a proxy.
func (j *Judge) Rules(p *Proxy) (*Rules, error) {
	if r := j.of[p]; r != nil {
		return r, nil
	}
	key := p.key()
	out := j.rules[key]
	if out == nil {
		policies := j.Set.PoliciesFor(&p.Target.Target)
		if j.Change != nil {
			policies = j.Change(p, policies)
		}
		rules, err := istio.Compile(policies, p.Target.Target)
		if err != nil {
			return nil, j.Set.Locate(err)
		}
		out = &Rules{Tokens: jwtsim.RulesFor(j.Set, &p.Target)}
		if out.Chain, err = rules.Chain(); err != nil {
			return nil, err
		}
		if j.rules == nil || len(j.rules) >= most {
			j.rules = map[string]*Rules{}
		}
		j.rules[key] = out
	}
	if j.of == nil || len(j.of) >= most {
		j.of = map[*Proxy]*Rules{}
	}
	j.of[p] = out
	return out, nil
}

// key is the same for proxies that decide by the same rules, and that know the same of a request.
func (p *Proxy) key() string {
	t := &p.Target
	key := fmt.Sprint(p.Enforcer, " ", t.Object, t.Gateway, t.TCP, p.Port != 0, p.Waypoint != "", p.NoIdentity)
	if w := t.Workload; w != nil {
		key += fmt.Sprint(" ", w.Namespace, w.Mode, w.Labels) // labels are printed in their order
	}
	return key
}

// Decider is the proxy that gives the verdict of a way: the first that refuses, else the first that hands the request to an extension provider, else the
// first with a policy that matches, else the first with any.
func Decider(said []Said) *Said {
	for _, telling := range []func(*Said) bool{
		func(s *Said) bool { return !s.allowed() },
		func(s *Said) bool { return s.Verdict.Custom != nil },
		func(s *Said) bool { return s.Verdict.Policy != "" },
		func(s *Said) bool { return len(s.Rules.Chain) > 0 },
		func(*Said) bool { return true },
	} {
		for i := range said {
			if telling(&said[i]) {
				return &said[i]
			}
		}
	}
	return nil
}

func (s *Said) allowed() bool { return s.Refused == "" && s.Verdict.Allowed }

// Decision is what becomes of the request at this proxy.
func (s *Said) Decision() Decision {
	switch {
	case !s.allowed():
		return Deny
	case s.Verdict.Custom != nil:
		return Ask
	}
	return Allow
}

// Decision is that of all ways, with the proxy that gives it on the first of them on which any has a policy. The proxy is nil where nobody enforces anything.
func (a *Answer) Decision() (Decision, *Said) {
	out, by := Decision(""), (*Said)(nil)
	for _, said := range a.Said {
		one, d := Allow, Decider(said)
		if d != nil {
			one = d.Decision()
		}
		if out != "" && out != one {
			return Depends, nil
		}
		out = one
		if by == nil || len(by.Rules.Chain) == 0 && d != nil {
			by = d
		}
	}
	return out, by
}

// Why says on what it depends, for [Depends].
func (a *Answer) Why() string {
	var parts []string
	for i, said := range a.Said {
		one := Allow
		if d := Decider(said); d != nil {
			one = d.Decision()
		}
		parts = append(parts, fmt.Sprintf("%s if %s", one, a.Ways[i].When))
	}
	return strings.Join(parts, ", ")
}
