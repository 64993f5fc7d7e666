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
type Evaluator struct {
	Set         *manifest.Set
	PathOptions pathnorm.Options
	// Change gives the policies that a proxy decides by, made of those that it has; nil leaves them.
	TransformPolicies func(*Proxy, []istio.Policy) []istio.Policy
	// NoTokens leaves out what RequestAuthentications demand.
	SkipAuthentication bool
	// Admit, if set, replaces the built-in token handling. It is called once for each
	// proxy, in order, and may set the claims of the request as that proxy sees it.
	// It returns the reason if the request is rejected before policies are evaluated.
	Authenticate func(p *Proxy, seen *query.Query) (rejection string, err error)

	plans          map[planKey]*Plan
	clientPathKeys map[clientKey]string
	rulesByKey     map[string]*ProxyRules
	rulesByProxy   map[*Proxy]*ProxyRules
}

type planKey struct {
	target, waypoint, client string
	port                     uint16
	tcp, exact               bool
	pods                     istio.Mode
}

type clientKey struct {
	destination istio.Object
	client      string
}

// most bounds what is kept for the next request. Logs name more Services and clients than fit into memory.
const maxCacheEntries = 10_000

// Rules are what a proxy decides by.
type ProxyRules struct {
	Chain    authz.Chain
	JWTRules []jwtsim.Rule
}

// Answer is what becomes of a request.
type Result struct {
	*Plan
	// Said is what the proxies of each of the plan's ways say.
	ProxyResults [][]ProxyResult
}

// Said is what a proxy says. Also those after a refusal are asked, which the request does not reach.
type ProxyResult struct {
	*Proxy
	Rules *ProxyRules
	// Request is the request as the proxy sees it; nil where it is Refused.
	Request *authz.Request
	// Refused says why it is refused before any policy is asked, such as for its token; "" if policies decide.
	RejectReason string
	Verdict      authz.Verdict
}

// Decision is what becomes of a request in a word.
type Decision string

// The decisions.
const (
	Allow    Decision = "ALLOW"
	Deny     Decision = "DENY"
	Delegate Decision = "ASK"     // it passes if an extension provider (action CUSTOM) agrees
	Depends  Decision = "DEPENDS" // on what the input does not tell, or on the pod that it goes to
)

// Ask asks all proxies on all ways that a request may take. Of the options Client, Port and TCP are the request's.
//
// An error is one of the policies, or says that it is not clear what is called.
func (j *Evaluator) Evaluate(o Options, q *query.Query) (*Result, error) {
	o.Client, o.Port, o.TCP = q.Source, q.Port, o.TCP || q.TCP
	plan, err := j.Plan(o)
	if err != nil {
		return nil, err
	}
	out := &Result{Plan: plan}
	for i := range plan.Paths {
		w := &plan.Paths[i]
		results := make([]ProxyResult, len(w.Proxies))
		for k := range w.Proxies {
			if results[k], err = j.evaluateAt(&w.Proxies[k], q); err != nil {
				return nil, err
			}
		}
		out.ProxyResults = append(out.ProxyResults, results)
	}
	return out, nil
}

func (j *Evaluator) evaluateAt(p *Proxy, q *query.Query) (ProxyResult, error) {
	out := ProxyResult{Proxy: p}
	var err error
	if out.Rules, err = j.RulesFor(p); err != nil {
		return out, err
	}
	seen := p.ObservedQuery(*q)
	switch {
	case j.Authenticate != nil:
		out.RejectReason, err = j.Authenticate(p, &seen)
	case !j.SkipAuthentication && !seen.TCP:
		out.RejectReason = jwtsim.ApplyFilter(&seen, j.Set, out.Rules.JWTRules)
	}
	if out.RejectReason = cmp.Or(p.Rejection, out.RejectReason); out.RejectReason != "" || err != nil {
		return out, err
	}
	request, err := seen.Request(j.PathOptions)
	if err != nil {
		out.RejectReason = err.Error()
		return out, nil //nolint:nilerr // it is the answer
	}
	out.Request, out.Verdict = request, out.Rules.Chain.Decide(request)
	return out, nil
}

// Plan is Find for one question after another.
func (j *Evaluator) Plan(o Options) (*Plan, error) {
	client := o.Client
	o.Client = ""
	plan, err := j.cachedPlan(planKey{target: o.For}, o)
	if err != nil || client == "" {
		return plan, err
	}
	key := clientKey{plan.Destination, client}
	kind, known := j.clientPathKeys[key]
	if !known {
		if j.clientPathKeys == nil || len(j.clientPathKeys) >= maxCacheEntries {
			j.clientPathKeys = map[clientKey]string{}
		}
		kind = classifyClient(j.Set, plan.Destination, client).pathKey()
		j.clientPathKeys[key] = kind
	}
	if kind == "" { // nothing is known of it: it is as any other
		return plan, nil
	}
	o.Client = client
	return j.cachedPlan(planKey{target: o.For, client: kind}, o)
}

func (j *Evaluator) cachedPlan(key planKey, o Options) (*Plan, error) {
	key.waypoint, key.port, key.tcp, key.exact, key.pods = o.Waypoint, o.Port, o.TCP, o.SkipNameCheck, o.DefaultPodMode
	if plan := j.plans[key]; plan != nil {
		return plan, nil
	}
	plan, err := Find(j.Set, o)
	if err != nil {
		return nil, err
	}
	if j.plans == nil || len(j.plans) >= maxCacheEntries {
		j.plans, j.rulesByProxy = map[planKey]*Plan{}, nil
	}
	j.plans[key] = plan
	return plan, nil
}

// Rules are those of a proxy.
func (j *Evaluator) RulesFor(p *Proxy) (*ProxyRules, error) {
	if r := j.rulesByProxy[p]; r != nil {
		return r, nil
	}
	key := p.rulesKey()
	out := j.rulesByKey[key]
	if out == nil {
		policies := j.Set.PoliciesFor(&p.Target.Target)
		if j.TransformPolicies != nil {
			policies = j.TransformPolicies(p, policies)
		}
		rules, err := istio.Compile(policies, p.Target.Target)
		if err != nil {
			return nil, j.Set.LocateErrors(err)
		}
		out = &ProxyRules{JWTRules: jwtsim.RulesFor(j.Set, &p.Target)}
		if out.Chain, err = rules.Chain(); err != nil {
			return nil, err
		}
		if j.rulesByKey == nil || len(j.rulesByKey) >= maxCacheEntries {
			j.rulesByKey = map[string]*ProxyRules{}
		}
		j.rulesByKey[key] = out
	}
	if j.rulesByProxy == nil || len(j.rulesByProxy) >= maxCacheEntries {
		j.rulesByProxy = map[*Proxy]*ProxyRules{}
	}
	j.rulesByProxy[p] = out
	return out, nil
}

// key is the same for proxies that decide by the same rules, and that know the same of a request.
func (p *Proxy) rulesKey() string {
	t := &p.Target
	key := fmt.Sprint(p.Enforcer, " ", t.Object, t.Gateway, t.TCP, p.Port != 0, p.WaypointIdentity != "", p.NoIdentity)
	if w := t.Workload; w != nil {
		key += fmt.Sprint(" ", w.Namespace, w.Mode, w.Labels) // labels are printed in their order
	}
	return key
}

// Decider is the proxy that gives the verdict of a way: the first that refuses, else the first that hands the request to an extension provider, else the
// first with a policy that matches, else the first with any.
func DecidingProxy(results []ProxyResult) *ProxyResult {
	for _, qualifies := range []func(*ProxyResult) bool{
		func(s *ProxyResult) bool { return !s.isAllowed() },
		func(s *ProxyResult) bool { return s.Verdict.Custom != nil },
		func(s *ProxyResult) bool { return s.Verdict.Policy != "" },
		func(s *ProxyResult) bool { return len(s.Rules.Chain) > 0 },
		func(*ProxyResult) bool { return true },
	} {
		for i := range results {
			if qualifies(&results[i]) {
				return &results[i]
			}
		}
	}
	return nil
}

func (s *ProxyResult) isAllowed() bool { return s.RejectReason == "" && s.Verdict.Allowed }

// Decision is what becomes of the request at this proxy.
func (s *ProxyResult) Decision() Decision {
	switch {
	case !s.isAllowed():
		return Deny
	case s.Verdict.Custom != nil:
		return Delegate
	}
	return Allow
}

// Decision is that of all ways, with the proxy that gives it on the first of them on which any has a policy. The proxy is nil where nobody enforces anything.
func (a *Result) Decision() (Decision, *ProxyResult) {
	out, by := Decision(""), (*ProxyResult)(nil)
	for _, results := range a.ProxyResults {
		one, d := Allow, DecidingProxy(results)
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
func (a *Result) DescribeOutcomes() string {
	var parts []string
	for i, results := range a.ProxyResults {
		one := Allow
		if d := DecidingProxy(results); d != nil {
			one = d.Decision()
		}
		parts = append(parts, fmt.Sprintf("%s if %s", one, a.Paths[i].Condition))
	}
	return strings.Join(parts, ", ")
}
