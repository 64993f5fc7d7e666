package conformance

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// A PolicyStatus says where a policy is enforced.
type PolicyStatus string

// These are the statuses of a policy.
const (
	// PolicyAttached means that the policy applies at this waypoint. The results
	// for the ports say whether the waypoint has loaded it.
	PolicyAttached    PolicyStatus = "attached"
	PolicyDryRun      PolicyStatus = "dry run"
	PolicyElsewhere   PolicyStatus = "enforced elsewhere"
	PolicyNotEnforced PolicyStatus = "not enforced" // nowhere, or not as it is written
	PolicyNotChecked  PolicyStatus = "not checked"  // the input does not show where
)

// A PolicyResult accounts for one AuthorizationPolicy or RequestAuthentication.
type PolicyResult struct {
	Kind   string       `json:"kind"`
	Name   string       `json:"name"` // as namespace/name
	Status PolicyStatus `json:"status"`
	// Reason may be empty if the policy applies only at this waypoint.
	Reason string `json:"why,omitempty"`
	// Commands check the other waypoints that enforce the policy.
	Commands []string `json:"commands,omitempty"`
	// Warnings describes effects of the policy that may be unintended.
	Warnings []string `json:"warnings,omitempty"`
}

const (
	kindPolicy         = "AuthorizationPolicy"
	kindAuthentication = "RequestAuthentication"
)

// An anyPolicy is an AuthorizationPolicy, or a RequestAuthentication in the form of
// one without rules, which attaches to its targets in the same way.
type anyPolicy struct {
	istio.Policy
	kind string
}

func (p *anyPolicy) name() string { return p.Namespace + "/" + p.Name }

func (p *anyPolicy) isOfMatrix() bool { return strings.HasPrefix(p.Name, GeneratedResourceNamePrefix) }

func policiesOf(set *manifest.Set) (all []anyPolicy) {
	for i := range set.Policies {
		all = append(all, anyPolicy{set.Policies[i].Policy, kindPolicy})
	}
	for i := range set.Authentications {
		a := &set.Authentications[i]
		spec := &securityv1beta1.AuthorizationPolicy{
			Selector:   a.Spec.GetSelector(),
			TargetRef:  a.Spec.GetTargetRef(),
			TargetRefs: a.Spec.GetTargetRefs(),
		}
		all = append(all, anyPolicy{istio.Policy{Namespace: a.Namespace, Name: a.Name, Spec: spec}, kindAuthentication})
	}
	return all
}

// CheckPolicies accounts for each policy of the user's namespace that concerns the
// selected Services, and for those of other namespaces that apply at the waypoint.
// It also names the mesh-wide policies that the waypoint defeats.
// rules is the result of [CheckRules] for set.
func CheckPolicies(set *manifest.Set, o RuleOptions, rules []RuleResult) []PolicyResult {
	c := newPolicyChecker(set, &o, rules)
	all := []PolicyResult{} // JSON must not have null
	for _, p := range policiesOf(set) {
		var r PolicyResult
		if c.isMeshWide(&p) {
			r = c.checkMeshWide(&p)
		} else if c.narrowToScope(&p) {
			r = c.check(&p)
		}
		if r.Status == "" {
			continue
		}
		r.Kind = p.kind
		r.Name = p.name()
		all = append(all, r)
	}
	slices.SortStableFunc(all, func(a, b PolicyResult) int { return cmp.Compare(a.Name, b.Name) })
	return all
}

// A policyChecker finds out where policies are enforced.
type policyChecker struct {
	set     *manifest.Set // see completeModel
	options *RuleOptions
	// canaryEnforcement is nil if no Service splits its traffic.
	enforcement, canaryEnforcement func(*istio.Policy) istio.Enforcement

	// servicesAt holds the selected Services by their waypoint, including a canary.
	servicesAt map[istio.Object][]*istio.Service
	served     map[string]bool         // the objects with a filter chain, by name
	compared   map[string]bool         // the policies that have a port in the report
	defects    map[string]PolicyResult // see RuleResult.defects
}

func newPolicyChecker(set *manifest.Set, o *RuleOptions, rules []RuleResult) *policyChecker {
	c := &policyChecker{
		options:    o,
		servicesAt: map[istio.Object][]*istio.Service{},
		served:     map[string]bool{},
		compared:   map[string]bool{},
		defects:    map[string]PolicyResult{},
	}
	for _, r := range rules {
		if r.isServed {
			c.served[r.Service] = true
		}
		for _, rule := range slices.Concat(r.Rules, r.OtherRules) {
			c.compared[policyOfRule(rule)] = true
		}
		for name, defect := range r.defects {
			if c.defects[name].Status != PolicyNotEnforced {
				c.defects[name] = defect
			}
		}
	}
	c.set = completeModel(set, &o.Options, c.served)
	c.enforcement = c.set.Mesh.Enforcements()
	if m := withCanaries(c.set); m != nil {
		c.canaryEnforcement = m.Enforcements()
	}
	for i := range c.set.Mesh.Services {
		s := &c.set.Mesh.Services[i]
		for _, w := range []*istio.Object{s.Waypoint, c.set.CanaryWaypoint(s.Object)} {
			if w != nil && o.includes(manifest.ObjectName(s.Object)) {
				c.servicesAt[*w] = append(c.servicesAt[*w], s)
			}
		}
	}
	return c
}

// narrowToScope removes the targets of p that are outside the report's scope, and
// reports whether anything is left.
func (c *policyChecker) narrowToScope(p *anyPolicy) bool {
	isOwn := p.Namespace == c.options.namespace()
	targets := manifest.TargetRefs(&p.Policy)
	if len(targets) == 0 {
		return isOwn && c.selectsPodsInScope(p)
	}
	refs := p.Spec.GetTargetRefs()
	if len(refs) == 0 {
		refs = append(refs, p.Spec.GetTargetRef())
	}
	p.Spec = proto.CloneOf(p.Spec)
	p.Spec.TargetRef = nil
	p.Spec.TargetRefs = nil
	isInScope := c.isServedHere
	if isOwn {
		isInScope = c.isOwnTargetInScope
	}
	for i, target := range targets {
		if isInScope(target) {
			p.Spec.TargetRefs = append(p.Spec.TargetRefs, refs[i])
		}
	}
	return len(p.Spec.GetTargetRefs()) > 0
}

func (c *policyChecker) selectsPodsInScope(p *anyPolicy) bool {
	if len(c.options.Services) == 0 {
		return true
	}
	for _, w := range c.set.WorkloadsWithLabels(p.Namespace, p.Spec.GetSelector().GetMatchLabels()) {
		for _, s := range c.set.ServicesOf(w) {
			if c.options.includes(manifest.ObjectName(s.Object)) {
				return true
			}
		}
	}
	return false
}

// isOwnTargetInScope reports whether a target of a policy in the user's namespace
// concerns the selected Services.
func (c *policyChecker) isOwnTargetInScope(target istio.Object) bool {
	switch {
	case c.options.includes(manifest.ObjectName(target)), target.Kind == "GatewayClass":
		return true
	case target.Kind == "Gateway":
		// A Gateway that does not exist may be the former waypoint of any Service.
		return len(c.servicesAt[target]) > 0 || !c.set.Defines(target)
	}
	return false
}

// isServedHere reports whether a target of a policy in another namespace makes the
// policy apply at this waypoint.
func (c *policyChecker) isServedHere(target istio.Object) bool {
	if target.Kind == "GatewayClass" {
		return target.Namespace == c.set.RootNamespace() && target.Name == istio.WaypointClass
	}
	return target == c.options.gateway() || c.served[manifest.ObjectName(target)]
}

// whoEnforces returns the enforcement of p at both waypoints of each Service.
func (c *policyChecker) whoEnforces(p *anyPolicy) istio.Enforcement {
	e := c.enforcement(&p.Policy)
	if c.canaryEnforcement != nil {
		for _, by := range c.canaryEnforcement(&p.Policy).By {
			if !slices.Contains(e.By, by) {
				e.By = append(e.By, by)
			}
		}
	}
	isOwn := p.Namespace == c.options.namespace()
	isUnused := func(by istio.EnforcedBy) bool { return by.Guards == by.Name && c.isUnusedWaypoint(by.Name) }
	var unused []string
	for _, by := range e.By {
		if isUnused(by) {
			unused = append(unused, by.Name.String())
		}
	}
	// The model of one mesh does not know of canaries, or of the waypoint's dump.
	e.Traps = slices.DeleteFunc(e.Traps, func(trap istio.Pitfall) bool { return trap.ID == findingid.WaypointUnused })
	e.By = slices.DeleteFunc(e.By, func(by istio.EnforcedBy) bool {
		return isUnused(by) || (!isOwn && by.Name != c.options.gateway())
	})
	if len(e.By) == 0 && unused != nil {
		fix := "Target the waypoint that your Services use, or send them to this one. " + findingid.EnrollmentCaution
		if p.kind == kindPolicy && p.Spec.GetAction() == securityv1beta1.AuthorizationPolicy_ALLOW {
			fix += " " + findingid.AllowCaution
		}
		e.Traps = append(e.Traps, istio.Pitfall{
			ID:   findingid.WaypointUnused,
			Text: "No Service or workload uses " + strings.Join(unused, " or ") + ", so this policy protects nothing.",
			Fix:  fix,
		})
	}
	return e
}

// isUnusedWaypoint reports whether gateway is a waypoint that is known to get no
// traffic.
func (c *policyChecker) isUnusedWaypoint(gateway istio.Object) bool {
	g := c.set.GatewayByName(gateway.Namespace, gateway.Name)
	if gateway.Kind != "Gateway" || g == nil || !g.IsWaypoint() {
		return false
	}
	servesSomething := gateway == c.options.gateway() && len(c.served) > 0
	if servesSomething || (g.Takes("service") && len(c.servicesAt[gateway]) > 0) {
		return false
	}
	if !g.Takes("workload") {
		return c.set.AppearsComplete("Service", g.Namespace)
	}
	usesGateway := func(w istio.Workload) bool { return w.Waypoint != nil && *w.Waypoint == gateway }
	hasPods := slices.ContainsFunc(c.set.Mesh.Workloads, usesGateway)
	return !hasPods && c.set.AppearsComplete(manifest.KindWorkload, g.Namespace)
}

func notEnforced(format string, args ...any) PolicyResult {
	return PolicyResult{Status: PolicyNotEnforced, Reason: fmt.Sprintf(format, args...)}
}

func policyNotChecked(format string, args ...any) PolicyResult {
	return PolicyResult{Status: PolicyNotChecked, Reason: fmt.Sprintf(format, args...)}
}

func (c *policyChecker) check(p *anyPolicy) PolicyResult {
	e := c.whoEnforces(p)
	v, err := verdict.Judge(c.set, &p.Policy, e)
	if err != nil {
		return policyNotChecked("Cannot determine whether requests evade it: %v.", err)
	}
	if p.kind == kindAuthentication { // it has no rules that could deny a waypoint
		isLockout := func(trap istio.Pitfall) bool { return trap.ID == findingid.WaypointDenied }
		v.Failures = slices.DeleteFunc(v.Failures, isLockout)
		v.Warnings = slices.DeleteFunc(v.Warnings, isLockout)
	}
	r, hasProblem := c.findProblem(p, e, v)
	if !hasProblem {
		r = c.describeEnforcers(p, e)
		if warning := c.headlessWarning(e); warning != "" && !p.isOfMatrix() {
			r.Reason = cmp.Or(r.Reason, "it is enforced by this waypoint")
			r.Warnings = append(r.Warnings, warning)
		}
		for _, warning := range v.Warnings {
			r.Warnings = append(r.Warnings, warning.Text)
		}
	}
	if !manifest.IsDryRun(&p.Policy) {
		return r
	}
	if hasProblem {
		r.Warnings = append(r.Warnings, r.Reason)
	}
	r.Status = PolicyDryRun
	r.Reason = "it is a dry run"
	return r
}

// isMeshWide reports whether p is in the root namespace and has no targets, unless
// that namespace is the user's.
func (c *policyChecker) isMeshWide(p *anyPolicy) bool {
	isOwn := p.Namespace == c.options.namespace()
	return !isOwn && p.Namespace == c.set.RootNamespace() && len(manifest.TargetRefs(&p.Policy)) == 0
}

// checkMeshWide returns a result with a warning if the waypoint defeats p, and the
// zero value otherwise. The user may be unable to change p, so it is no failure.
func (c *policyChecker) checkMeshWide(p *anyPolicy) PolicyResult {
	inScope := func(d istio.Object) bool {
		name := manifest.ObjectName(d)
		return c.options.includes(name) && (d.Namespace == c.options.namespace() || c.served[name])
	}
	hidden, err := verdict.FindHiddenClient(c.set, &p.Policy, c.enforcement(&p.Policy), inScope)
	r := PolicyResult{Status: PolicyElsewhere}
	switch {
	case err != nil:
		r.Reason = "it is mesh-wide, and a waypoint may defeat it"
		r.Warnings = []string{fmt.Sprintf("Cannot determine whether requests evade it: %v.", err)}
	case hidden != nil:
		r.Reason = "it is mesh-wide, and a waypoint defeats it"
		r.Warnings = []string{hidden.Text + " " + hidden.Fix}
	default:
		return PolicyResult{}
	}
	return r
}

// idleWorkloadHint follows the report of a selector that matches no pod.
const idleWorkloadHint = "If the labels are right, as for a Job that was deleted, use --for to check the other destinations."

// findProblem returns why p is not enforced as written, or why that is unknown. It
// returns false if there is no such reason.
func (c *policyChecker) findProblem(
	p *anyPolicy, e istio.Enforcement, v verdict.Verdict,
) (PolicyResult, bool) {
	for _, target := range manifest.TargetRefs(&p.Policy) {
		if w := c.set.RejectingWaypoint(target); w != nil {
			return notEnforced("%s is labeled to use %s, whose allowedRoutes do not include namespace %s.", target, w, target.Namespace), true
		}
	}
	selectsPods := len(p.Spec.GetTargetRefs()) == 0
	isNowhere := len(e.By) == 0 && len(e.Unknown) == 0
	switch {
	case len(v.Failures) > 0:
		return notEnforced("%s %s", v.Failures[0].Text, v.Failures[0].Fix), true
	case isNowhere && lacksPods(e) && c.options.Unreadable.Controllers != nil:
		unreadable := c.options.Unreadable
		return notEnforced("Its selector matches no pods. If it selects those of an idle workload, you need permission to list %s: %v. %s",
			strings.Join(unreadable.Controllers, ", "), unreadable.ControllersErr, idleWorkloadHint), true
	case isNowhere && lacksPods(e) && len(v.Warnings) > 0:
		return notEnforced("%s %s %s", v.Warnings[0].Text, v.Warnings[0].Fix, idleWorkloadHint), true
	case isNowhere && len(v.Warnings) > 0:
		return notEnforced("%s %s", v.Warnings[0].Text, v.Warnings[0].Fix), true
	case isNowhere:
		return notEnforced("It applies to no pod in the mesh, and waypoints enforce only policies with targetRefs."), true
	}
	if cause := c.findMisfit(p, e); cause != "" {
		return notEnforced("%s", cause), true
	}
	if defect, ok := c.defects[p.name()]; ok && p.kind == kindPolicy {
		return defect, true
	}
	for _, by := range e.By {
		// The matrix's Gateway policy is not meant to protect the other Services.
		if bypass := c.findBypass(p, by); bypass != nil && !p.isOfMatrix() {
			return *bypass, true
		}
	}
	if reliesOnEmptySelector(e) {
		return policyNotChecked("Whether ztunnel applies an empty selector ({}) depends on Istio's patch release. " +
			"Remove the selector, or name the release with --istio."), true
	}
	if len(e.Unknown) > 0 && !selectsPods {
		return policyNotChecked("It depends on %s, which is not in the input or cannot be read.", e.Unknown[0]), true
	}
	if len(e.By) == 0 && c.set.MayBeLabeled(p.Namespace) {
		return policyNotChecked("The input does not show that namespace %s is in the mesh.", p.Namespace), true
	}
	isHere := slices.ContainsFunc(e.By, c.isHere)
	if isHere && p.kind == kindPolicy && !c.compared[p.name()] {
		return policyNotChecked("It targets this waypoint, but applies to none of the ports that were checked."), true
	}
	return PolicyResult{}, false
}

// lacksPods reports whether e is the enforcement of a policy that selects no pod.
func lacksPods(e istio.Enforcement) bool {
	return slices.ContainsFunc(e.Traps, func(trap istio.Pitfall) bool { return trap.ID == findingid.SelectsNothing })
}

// reliesOnEmptySelector reports whether e is the enforcement of a policy that
// reaches a ztunnel only in the releases that apply an empty selector there.
func reliesOnEmptySelector(e istio.Enforcement) bool {
	isEmptySelector := func(trap istio.Pitfall) bool { return trap.ID == findingid.EmptySelector }
	isZtunnel := func(by istio.EnforcedBy) bool { return by.Enforcer == istio.ByZtunnel }
	return slices.ContainsFunc(e.Traps, isEmptySelector) && slices.ContainsFunc(e.By, isZtunnel)
}

func (c *policyChecker) isHere(by istio.EnforcedBy) bool { return by.Name == c.options.gateway() }

// describeEnforcers returns the result for a policy that works.
func (c *policyChecker) describeEnforcers(p *anyPolicy, e istio.Enforcement) PolicyResult {
	r := PolicyResult{Status: PolicyElsewhere}
	others := map[string]bool{}
	for _, by := range e.By {
		switch {
		case c.isHere(by):
			r.Status = PolicyAttached
		case by.Enforcer == istio.ByWaypoint:
			others["the waypoint "+by.Name.Namespace+"/"+by.Name.Name] = true
			r.Commands = append(r.Commands, c.options.commandLine("conformance", by.Name.Name, "-n", by.Name.Namespace))
		case by.Enforcer == istio.ByGateway:
			others["the gateway "+by.Name.Namespace+"/"+by.Name.Name] = true
		case by.Enforcer == istio.BySidecar:
			others["sidecars"] = true
		case p.kind == kindPolicy:
			others["ztunnel"] = true
		}
	}
	slices.Sort(r.Commands)
	r.Commands = slices.Compact(r.Commands)
	names := abbreviate(slices.Sorted(maps.Keys(others)))
	switch {
	case len(e.By) == 0:
		r.Reason = "it is left to ztunnel or sidecars, and the input does not show which of them its pods have"
	case r.Status == PolicyElsewhere:
		r.Reason = "it is enforced by " + names
	case len(others) > 0:
		r.Reason = "it is also enforced by " + names
	}
	return r
}
