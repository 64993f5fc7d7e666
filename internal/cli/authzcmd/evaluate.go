package authzcmd

import (
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtsim"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/internal/cli/complete"
)

// question is what check and explain have in common: the input, what to decide for, and what is asked.
type question struct {
	input
	subjectFlags
	requestFlags
	output  string
	nearest int  // rules to explain in each step, 0 for all
	chosen  bool // nearest was asked for, and so counts for small sets too
	set     *manifest.Set
	subject *subject
}

func (q *question) flags(c *cobra.Command) {
	q.input.flags(c)
	q.subjectFlags.flags(c)
	q.requestFlags.flags(c)
	c.Flags().StringVarP(&q.output, "output", "o", "text", "output format: text or json")
	complete.Values(c, "output", "text", "json")
	c.Flags().IntVar(&q.nearest, "nearest", fewNearest, "number of rules to explain for each action, such as DENY, "+
		"best matches first; 0 shows all. Without this flag, an action with up to 20 rules is shown in full")
}

// A step with more rules than anybody would read is cut down to a few.
const (
	manyRules  = 20 // about two screens
	fewNearest = 5
)

// rulesShown is how many rules of a step to give reasons for.
func (q *question) rulesShown() int {
	most := 0
	for i := range q.subject.chain {
		most = max(most, q.subject.chain[i].Shadow.Len(), q.subject.chain[i].Enforced.Len())
	}
	if q.nearest == 0 || most <= manyRules && !q.chosen {
		return math.MaxInt
	}
	return q.nearest
}

// answer reads the input and decides. The outcomes are those of all ways that the request may take, of which the result is the sum.
func (q *question) answer(c *cobra.Command) (*result, []answered, error) {
	if q.output != "text" && q.output != "json" {
		return nil, nil, fmt.Errorf("invalid --output %q: must be text or json", q.output)
	}
	q.chosen = c.Flags().Changed("nearest")
	if q.nearest < 0 {
		return nil, nil, fmt.Errorf("invalid --nearest %d: must be at least 1, or 0 for all rules", q.nearest)
	}
	err := errors.Join(q.read(c, q.subjectFlags.TCP), q.choice.read())
	if err != nil {
		return nil, nil, err
	}
	q.subjectFlags.http = slices.ContainsFunc(httpFlags, c.Flags().Changed)
	if q.set == nil {
		if q.set, err = q.loadAll(c); err != nil {
			return nil, nil, err
		}
	}
	q.Namespace = q.namespace
	var out *result
	var all []answered
	if len(q.set.Chains) > 0 || q.chainName != "" {
		if all, err = q.dumped(c); err == nil {
			out = one(all, false)
		}
	} else {
		out, all, err = q.ways(c)
	}
	if err != nil {
		return nil, nil, err
	}
	if target := all[0].decider().as.subject.target; target != nil {
		notes, err := q.rewritten(c, target.Object)
		if err != nil {
			return nil, nil, err
		}
		out.Notes = append(out.Notes, notes...)
		out.accountForSkipped(q.set, target)
	}
	return out, all, nil
}

// dumped asks a filter chain as it is. Of several that have one name the first speaks for all if they say the same.
func (q *question) dumped(c *cobra.Command) ([]answered, error) {
	subjects, err := q.find(q.set, q.Port)
	if err != nil {
		return nil, err
	}
	var first *asked
	var names []string
	same := true
	for _, s := range subjects {
		a := &asked{as: *q}
		a.as.subject, a.as.Port, a.as.TCP = s, s.port, s.tcp
		if a.result, err = a.as.ask(c); err != nil {
			return nil, err
		}
		if first == nil {
			first = a
		}
		same = same && a.Verdict == first.Verdict && a.Because == first.Because && reflect.DeepEqual(a.Custom, first.Custom)
		names = append(names, placed(s.dumped))
	}
	if !same {
		return nil, severalChains(names)
	}
	if len(subjects) > 1 {
		first.Notes = append(first.Notes, fmt.Sprintf("%d filter chains are named %s, and the decision is the same "+
			"for all of them", len(subjects), first.as.subject.dumped))
	}
	return []answered{{all: []*asked{first}}}, nil
}

const nulInPath = "the path contains a NUL byte, so the request is rejected before policies are evaluated"

// newResult returns a result that has everything but the decision.
func (q *question) newResult() *result {
	s := q.subject
	out := &result{For: s.info(), Notes: s.notes, Warnings: q.oddities()}
	if s.dialled != 0 {
		out.Notes = append(out.Notes, s.unknownPort(s.dialled)...)
	}
	return out
}

// ask evaluates a chain that is not on a request path: one from a config_dump,
// or the empty chain where no proxy enforces a policy.
func (q *question) ask(c *cobra.Command) (*result, error) {
	s, out := q.subject, q.newResult()
	refused, err := q.authenticate(out)
	if err != nil {
		return nil, err
	}
	request, err := q.Request(s.paths)
	switch {
	case errors.Is(err, query.ErrPath):
		out.refuse(400, nulInPath)
		return out, nil
	case err != nil:
		return nil, err
	}
	out.Request = q.info(request)
	if !refused {
		q.describe(c, out, request)
	}
	return out, nil
}

// describe adds the chain's decision to a result, with its reasons and hints.
func (q *question) describe(c *cobra.Command, out *result, request *authz.Request) {
	s := q.subject
	x := s.chain.ExplainTop(request, q.rulesShown())
	s.fill(out, &x)
	// The dry-run ALLOW policies add to the enforced ones, and lose to a DENY.
	if v := s.chain.DecideAsEnforced(request); out.DryRunAllow != nil && v.Action == authz.Allow && v.Stage >= 0 {
		out.DryRunAllow = s.dryRun(&v.Decision)
	}
	q.pathWarnings(out)
	out.Notes = append(out.Notes, q.missing(c, &x)...)
	out.Warnings = append(out.Warnings, hints(&x)...)
}

// deniedByDryRun reports whether enforcing the dry-run policies would deny.
func (out *result) deniedByDryRun() bool {
	return out.DryRunDeny != nil && out.DryRunDeny.Verdict == "DENY" ||
		out.DryRunAllow != nil && out.DryRunAllow.Verdict == "DENY"
}

func (out *result) refuse(status int, because string) {
	out.Verdict, out.Status, out.Because = "DENY", status, because
}

// authenticate does the JWT filter's part. It reports whether the request was refused.
func (q *question) authenticate(out *result) (refused bool, err error) {
	var rules []jwtsim.Rule
	if q.subject.unguarded || q.subject.atZtunnel() { // it sees no HTTP, and so no token
		q.Claims = nil
		return false, nil
	}
	if q.subject.target != nil {
		rules = jwtsim.RulesFor(q.set, q.subject.target)
	}
	if q.token == "" {
		if q.token, err = jwtsim.Carried(&q.Query, rules); err != nil {
			out.refuse(401, err.Error()+"; the request is rejected before policies are evaluated")
			return true, nil //nolint:nilerr // it is the answer
		}
	}
	if q.token == "" {
		if name := jwtsim.Unread(&q.Query); name != "" {
			out.Notes = append(out.Notes, fmt.Sprintf("the header %s contains a token, but no RequestAuthentication "+
				"in the input reads that header, so policies see no claims (use --jwt to supply them)", name))
		}
		why := jwtsim.Missing(&q.Query, rules)
		if why != "" {
			out.refuse(401, why+"; the request is rejected before policies are evaluated")
		}
		return why != "", nil
	}
	t, err := jwtsim.Read(q.token)
	if err != nil {
		return false, err
	}
	if q.subject.target != nil && !jwtsim.Reads(q.set, rules) {
		out.Notes = append(out.Notes, "the token is ignored because no RequestAuthentication in the input applies to "+
			"this target; add the Service or Gateway to its targetRefs")
		return false, nil
	}
	if t.Bad != nil && len(rules) == 0 {
		return false, fmt.Errorf("--jwt: the token cannot be decoded: %w", t.Bad)
	}
	if t.Signed {
		out.Notes = append(out.Notes, "the token's signature was not verified")
	}
	if len(rules) == 0 {
		out.Notes = append(out.Notes, "the claims are assumed to be verified because the input has no "+
			"RequestAuthentication for this target; if the mesh has none either, policies see no token")
	}
	claims, status, why := jwtsim.Authenticate(t, rules, time.Now())
	if status != 0 {
		out.refuse(status, why+"; the request is rejected before policies are evaluated")
		return true, nil
	}
	if rule, ok := jwtsim.Find(rules, claims["iss"]); ok && rule.Header {
		out.Notes = append(out.Notes, rule.From+" copies claims to headers; if a policy uses those headers, pass "+
			"them with --header")
	}
	q.Claims = claims
	return false, nil
}

func (s *subject) info() subjectInfo {
	i := subjectInfo{Protocol: "HTTP", Paths: s.mode}
	if s.tcp {
		i.Protocol, i.Paths = "TCP", ""
	}
	if s.dumped != nil {
		i.Chain = s.dumped.String()
		return i
	}
	i.Target = manifest.ObjectName(s.target.Object)
	if g := s.target.Gateway; g.Name != "" {
		i.Waypoint = g.Namespace + "/" + g.Name
	}
	return i
}

func (q *question) info(r *authz.Request) requestInfo {
	i := requestInfo{Source: q.Identity(), Port: q.Port, SNI: q.ServerName}
	if r.SourceIP.IsValid() {
		i.SourceIP = r.SourceIP.String()
	}
	if r.RemoteIP.IsValid() && r.RemoteIP != r.SourceIP {
		i.RemoteIP = r.RemoteIP.String()
	}
	if q.DestinationIP.IsValid() {
		i.DestIP = q.DestinationIP.String()
	}
	if !r.HTTP {
		return i
	}
	i.Method, i.Host, i.Path, i.Scheme, i.Claims = r.Method, r.Authority, r.Path, r.Scheme, q.Claims
	if q.Path != r.Path {
		i.RawPath = q.Path
	}
	for _, h := range q.Headers {
		i.Headers = append(i.Headers, h.Name+": "+h.Value)
	}
	return i
}

// fill says what the chain decided.
func (s *subject) fill(out *result, x *authz.ChainExplanation) {
	v := &x.Verdict
	out.Verdict, out.Details = "ALLOW", v.Details
	if !v.Allowed {
		out.Verdict = "DENY"
		if !s.tcp {
			out.Status = 403
		}
	}
	if v.Policy != "" {
		out.Policy = s.ref(v.Policy, v.Source, actionName(v.Action))
	}
	if c := v.Custom; c != nil {
		out.Custom = s.ref(c.Policy, c.Source, "CUSTOM")
		for _, stage := range x.Stages { // rules of istiod before 1.30 do not name the provider; the stage may
			if out.Custom.Provider == "" && stage.Provider != "" && stage.Shadow != nil && stage.Shadow.Decision.Policy == c.Policy {
				out.Custom.Provider = stage.Provider
			}
		}
	}
	if a := v.Audit; a != nil {
		out.Audit = s.ref(a.Policy, a.Source, "AUDIT")
	}
	out.DryRunDeny, out.DryRunAllow = s.dryRun(v.DryRunDeny), s.dryRun(v.DryRunAllow)
	var rules int
	if v.Stage >= 0 {
		rules = s.chain[v.Stage].Enforced.Len()
		out.Nearest = s.nearest(x.Stages[v.Stage].Enforced)
	}
	out.Because = because(out, v, rules)
}

func because(out *result, v *authz.Verdict, rules int) string {
	switch {
	case v.Policy != "" && strings.HasSuffix(v.Policy, "-deny-due-to-bad-CUSTOM-action"):
		out.Policy.Action = "CUSTOM"
		return out.Policy.String() + " matches, and denies the request because its extension provider is missing or " +
			"invalid"
	case v.Policy != "":
		return "policy " + out.Policy.short() + " matches"
	case v.Stage < 0:
		return "no policy applies to " + out.For.text() + ", so every request is allowed"
	case v.Allowed:
		return "no DENY policy matches, and there is no ALLOW policy"
	case rules == 0:
		return "an ALLOW policy applies, but none of its rules can match this connection"
	case rules == 1 && out.Nearest.allowsNothing():
		return "the only ALLOW policy has no rules, so it allows nothing"
	case rules == 1:
		return "the only ALLOW rule does not match"
	}
	return fmt.Sprintf("none of the %d ALLOW rules matches", rules)
}

func (s *subject) dryRun(d *authz.Decision) *dryRun {
	if d == nil {
		return nil
	}
	out := &dryRun{Verdict: "ALLOW"}
	if !d.Allowed {
		out.Verdict = "DENY"
	}
	if d.Policy != "" {
		out.Policy = s.ref(d.Policy, d.Source, actionName(d.Action))
	}
	return out
}

func (s *subject) nearest(x *authz.Explanation) *policyResult {
	if x == nil || x.Nearest < 0 || x.Decision.Allowed {
		return nil
	}
	r := s.policyResult(&x.Policies[x.Nearest])
	return &r
}

func (s *subject) policyResult(p *authz.PolicyExplanation) policyResult {
	return policyResult{policyRef: *s.ref(p.Policy, p.Source, actionName(p.Action)), Matched: p.Matched, Reasons: s.reasons(p.Source, p.Reasons)}
}

// unknownPort says that a Service does not have the port.
func (s *subject) unknownPort(port uint16) []string {
	if _, known := s.set.Port(s.target.Object, port); known {
		return nil
	}
	for _, svc := range s.set.Mesh.Services {
		if svc.Object == s.target.Object && len(svc.Ports) > 0 {
			return []string{fmt.Sprintf("%s has no port %d, so clients cannot connect to it", manifest.ObjectName(svc.Object), port)}
		}
	}
	return nil
}

// missing names the attributes that policies ask about and that were not given.
func (q *question) missing(c *cobra.Command, x *authz.ChainExplanation) []string {
	var names, flags []string
	unknown := false
	note := func(e *authz.Explanation) {
		if e == nil {
			return
		}
		for _, v := range e.Values {
			flag := flagOf(v.Attribute)
			if v.Value != "absent" && v.Value != "unknown" && v.Value != `""` || flag == "" || slices.Contains(flags, flag) ||
				c.Flags().Changed(strings.TrimPrefix(flag, "--")) {
				continue
			}
			names, flags = append(names, reasontext.Attribute(v.Attribute)), append(flags, flag)
			unknown = unknown || v.Value == "unknown"
		}
	}
	for i := range x.Stages {
		note(x.Stages[i].Shadow)
		note(x.Stages[i].Enforced)
	}
	if len(names) == 0 {
		return nil
	}
	text := fmt.Sprintf("the policies use attributes that you did not specify (%s), so they are treated as missing; "+
		"set them with %s", strings.Join(names, ", "), strings.Join(flags, ", "))
	if unknown {
		text += "; an unknown address or port matches every DENY rule and no ALLOW rule"
	}
	return []string{text}
}

// otherTargets names what the policies of the input are for, for who mistyped a name.
func (s *subject) otherTargets() string {
	var names []string
	for _, o := range s.set.Candidates() {
		if o != s.target.Object {
			names = append(names, manifest.ObjectName(o))
		}
	}
	if len(names) > listed {
		names = append(names[:listed], fmt.Sprintf("%d more", len(names)-listed))
	}
	if len(names) == 0 {
		return ""
	}
	return ", such as " + strings.Join(names, ", ")
}

// policyName is a policy with its place.
func (s *subject) policyName(namespace, name string) string {
	text := "policy " + namespace + "/" + name
	if p := s.set.Policy(namespace, name); p != nil {
		text += " (" + p.At("").String() + ")"
	}
	return text
}
