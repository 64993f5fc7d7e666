package rollout

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/tools/cluster/trafficdiff"
)

// loadedPolicies lists the AuthorizationPolicies in a replica's configuration,
// as namespace/name.
type loadedPolicies struct {
	enforced, dryRun map[string]bool
	// badProvider holds the CUSTOM policies that istiod has turned into denials.
	badProvider map[string]bool
	listeners   []byte // the whole dump
}

// readLoadedPolicies reads the listeners of a replica, which may be an Envoy.
func readLoadedPolicies(get trafficdiff.AdminGetter) (*loadedPolicies, error) {
	body, err := get("config_dump?resource=dynamic_listeners&mask=active_state")
	if err != nil {
		return nil, err
	}
	var dump any
	if err := json.Unmarshal(body, &dump); err != nil {
		return nil, err
	}
	l := &loadedPolicies{
		enforced:    map[string]bool{},
		dryRun:      map[string]bool{},
		badProvider: map[string]bool{},
		listeners:   body,
	}
	l.collect(dump, false)
	return l, nil
}

func (l *loadedPolicies) collect(v any, shadow bool) {
	items, _ := v.([]any)
	for _, item := range items {
		l.collect(item, shadow)
	}
	fields, _ := v.(jsonObject)
	for key, value := range fields {
		source, ok := authz.ParseSource(key)
		name := source.Namespace + "/" + source.Name
		switch {
		case !ok:
			l.collect(value, shadow || key == "shadow_rules" || key == "shadowRules")
		case strings.HasSuffix(key, "-deny-due-to-bad-CUSTOM-action"):
			l.badProvider[name] = true
		case shadow && !strings.HasPrefix(key, "istio-ext-authz"): // CUSTOM rules are shadow rules too
			l.dryRun[name] = true
		default:
			l.enforced[name] = true
		}
	}
}

// resultFor returns the result of a check that has found a pitfall of severity s.
func resultFor(s verdict.Severity) CheckResult {
	switch s {
	case verdict.Failure:
		return Failed
	case verdict.Warning:
		return Warning
	}
	return Passed
}

// checkPolicies checks every policy and extension in the report's scope: that
// its targets exist and have a waypoint, and that the replicas have loaded it.
func (r *StatusReport) checkPolicies(sn *Snapshot, proxies []*proxyStatus) {
	if sn.meshWideErr != nil {
		r.addNotChecked("policy", "mesh-wide policies", sn.meshWideErr)
	}
	c, err := r.newPolicyChecker(sn, proxies)
	if err != nil {
		r.addNotChecked("policy", "policies", err)
		return
	}
	all := sn.allPolicies()
	for i := range all {
		c.check(&all[i], c.inScope(all[i].namespace()))
	}
	c.checkPodsAdmit()
	c.checkCanaries()
	c.checkMoves()
	c.checkAccounts()
	if !r.isPrediction {
		c.checkUncommittedEdits() // a plan has its own check
		// These only warn.
		c.checkSiblings()
		c.checkOpenDestinations()
		c.checkBypass()
	}
	c.checkLint(all)
	c.checkRoutes()
	c.checkRouteParents()
	c.checkEnvoyFilterPatches(all)
	if c.httpRuleOnTCP {
		allOpen, err := c.checkTCPPorts()
		if err != nil {
			r.addNotChecked("policy", "whether the TCP ports are open", err)
		}
		if !allOpen {
			r.Checks = append(r.Checks, c.closedPortWarnings...)
		}
	}
}

// enforcements returns a function that finds the enforcers of a policy in set.
// It assumes that the Gateways of unreadable namespaces exist.
func (sn *Snapshot) enforcements(set *manifest.Set) func(*istio.Policy) istio.Enforcement {
	model := set.Mesh
	model.Gateways = slices.Clone(model.Gateways)
	for _, s := range model.Services {
		if s.Waypoint == nil {
			continue
		}
		if g, missing := sn.gateway(waypointRef{s.Waypoint.Namespace, s.Waypoint.Name}); g == nil && !missing {
			model.Gateways = append(model.Gateways,
				istio.Gateway{Namespace: s.Waypoint.Namespace, Name: s.Waypoint.Name})
		}
	}
	return model.Enforcements()
}

// withPolicies returns the ready replicas whose policies could be read.
func (r *StatusReport) withPolicies(proxies []*proxyStatus) (out []*proxyStatus) {
	for _, p := range proxies {
		if !p.ready {
			continue
		}
		if p.policies != nil {
			out = append(out, p)
		} else if p.policiesErr != nil {
			r.addNotChecked("policy", "the policies in pod "+p.pod, p.policiesErr)
		}
	}
	return out
}

// A policyChecker compares the policies with the model and the replicas.
type policyChecker struct {
	report  *StatusReport
	cluster *Snapshot
	scope   []*Snapshot
	objects objectSet
	proxies []*proxyStatus
	// A Service that splits its traffic has the report's waypoint in set, and
	// its other waypoint in otherSet.
	set, otherSet                 *manifest.Set
	enforcement, otherEnforcement func(*istio.Policy) istio.Enforcement

	destinations  []istio.Object // that the waypoint serves
	hasPolicies   bool           // the waypoint enforces some policy
	httpRuleOnTCP bool           // one of them applies HTTP attributes to a TCP port
	// closedPortWarnings are about ALLOW rules that do not apply to a TCP port.
	// They are reported only if no other rule opens it.
	closedPortWarnings []StatusCheck
	// previousSet has each moved Service at its previous waypoint. It is nil until
	// it is needed.
	previousSet *manifest.Set
}

func (r *StatusReport) newPolicyChecker(sn *Snapshot, proxies []*proxyStatus) (*policyChecker, error) {
	c := &policyChecker{report: r, cluster: sn, scope: r.scope(sn), objects: sn.objects()}
	input := sn.modelInput(c.objects, r.waypoint(), thisSide)
	otherInput := sn.modelInput(c.objects, r.waypoint(), otherSide)
	var err error
	c.set, err = sn.parseModel(input)
	c.otherSet = c.set
	if err == nil && !bytes.Equal(input, otherInput) {
		c.otherSet, err = sn.parseModel(otherInput)
	}
	// Without these, the model would take their objects to be missing.
	for _, n := range c.scope {
		err = cmp.Or(err, n.readError(ownNamespaceKind, serviceKind, gatewayKind, policyKind))
	}
	if err != nil {
		return nil, err
	}
	c.enforcement, c.otherEnforcement = sn.enforcements(c.set), sn.enforcements(c.otherSet)
	c.proxies = r.withPolicies(proxies)
	c.destinations = slices.DeleteFunc(slices.Clone(policydiff.Destinations(c.set)), func(d istio.Object) bool {
		return waypointOf(c.set, d) != r.waypoint()
	})
	c.hasPolicies = slices.ContainsFunc(c.set.Policies, func(p manifest.Policy) bool {
		return slices.ContainsFunc(c.enforcement(&p.Policy).By, c.isHere)
	})
	return c, nil
}

func (c *policyChecker) inScope(namespace string) bool {
	return slices.Contains(c.scope, c.cluster.in(namespace))
}

func (c *policyChecker) isHere(by istio.EnforcedBy) bool {
	return by.Enforcer == istio.ByWaypoint && c.report.waypoint() == waypointRef{by.Name.Namespace, by.Name.Name}
}

// guardedHere returns the destinations for which the report's waypoint enforces p.
func (c *policyChecker) guardedHere(p *istio.Policy) (guarded []istio.Object) {
	for _, by := range c.enforcement(p).By {
		if !c.isHere(by) {
			continue
		}
		if by.Guards.Kind == "Gateway" {
			return c.destinations
		}
		guarded = append(guarded, by.Guards)
	}
	return guarded
}

// check adds the checks for one policy or extension. Its pitfalls are reported
// only if it is in scope.
func (c *policyChecker) check(o *kubeObject, inScope bool) {
	r, name := c.report, o.Metadata.Name
	if o.namespace() != r.Namespace {
		name = o.namespace() + "/" + name
	}
	// The other kinds attach to their targets as a policy without rules would.
	policy := &istio.Policy{
		Namespace: o.namespace(),
		Name:      o.Metadata.Name,
		Spec:      &securityv1beta1.AuthorizationPolicy{},
	}
	for _, ref := range o.targetRefs() {
		policy.Spec.TargetRefs = append(policy.Spec.TargetRefs, &typev1beta1.PolicyTargetReference{
			Group:     ref.Group,
			Kind:      ref.Kind,
			Name:      ref.Name,
			Namespace: ref.Namespace,
		})
	}
	isPolicy := o.Kind == "AuthorizationPolicy"
	if p := c.set.Policy(o.namespace(), o.Metadata.Name); isPolicy && p != nil {
		policy = &p.Policy
		name = "policy " + name
	} else if len(o.targetRefs()) == 0 {
		c.checkSelector(o)
		return
	} else {
		name = o.Kind + " " + name
	}
	e := c.enforcement(policy)
	if inScope {
		c.checkPitfalls(o, name, e, c.otherEnforcement(policy).Traps)
	}
	c.checkHiddenClients(o, name, policy, e, inScope)
	var targets []string
	for _, by := range e.By {
		guardsAll := by.Guards.Kind == "Gateway" && len(c.destinations) > 0
		if c.isHere(by) && (guardsAll || slices.Contains(c.destinations, by.Guards)) {
			addOnce(&targets, "%s %s", strings.ToLower(by.Guards.Kind), by.Guards.Name)
		}
	}
	if len(targets) == 0 {
		return
	}
	if isPolicy {
		onTCP := slices.ContainsFunc(e.Traps, func(p istio.Pitfall) bool { return p.ID == findingid.L7OnTCPPort })
		c.httpRuleOnTCP = c.httpRuleOnTCP || onTCP
		c.checkLoaded(o, name+" applies to "+abbreviateNames(targets), onTCP)
	} else {
		r.addPassedCheck("policy", name+" targets "+abbreviateNames(targets))
	}
}

// checkPitfalls reports the pitfalls in e, the enforcement of o. others lists
// the pitfalls when Services use the other waypoint of their canary.
func (c *policyChecker) checkPitfalls(o *kubeObject, name string, e istio.Enforcement, others []istio.Pitfall) {
	e.Traps = slices.DeleteFunc(slices.Clone(e.Traps), func(pitfall istio.Pitfall) bool {
		return pitfall.ID == findingid.WaypointUnused && !slices.Contains(others, pitfall)
	})
	canBeEvaded := o.Kind == "AuthorizationPolicy" && !o.isDryRun() && c.cluster.in(o.namespace()) != nil
	isSearched := false
	for _, pitfall := range e.Traps {
		result, text := resultFor(verdict.Rate(pitfall.ID, e, c.hasPolicies)), pitfall.Text
		if canBeEvaded && result == Warning && pitfall.ID == findingid.WaypointUnused {
			if isSearched {
				continue
			}
			isSearched = true
			if example, err := c.evadesUnusedPolicy(o); err != nil {
				c.report.addNotChecked("policy", "whether requests evade "+name, err)
			} else if example != "" {
				result = Failed
				text += " " + example
			}
		}
		if result == Failed && (o.isDryRun() || o.Kind == "Telemetry") {
			result = Warning
		}
		switch {
		case result == Passed:
			continue
		case pitfall.ID == findingid.GatewayMissing && verdict.IsEnforced(e):
			missing, _, _ := strings.Cut(text, ", so ")
			c.report.addPassedCheck("policy", name+": "+missing+", but its other targets are in effect")
		case pitfall.ID == findingid.L7OnTCPPort && isAllowPolicy(*o) && !o.isDryRun():
			c.closedPortWarnings = append(c.closedPortWarnings,
				StatusCheck{Name: "policy", Result: result, Message: name + ": " + text, Hint: pitfall.Fix})
		default:
			c.report.addCheck("policy", result, name+": "+text, verdict.Hint(&pitfall))
			c.report.identifyLastCheck(failureID{problem: policyNotInForce, object: o.destination()})
		}
	}
}

// checkLoaded checks that each replica has the policy o. That is better evidence
// than istiod's condition, which is often wrong for a policy that is or was a
// dry run. onTCP means that o applies HTTP attributes to a TCP port.
func (c *policyChecker) checkLoaded(o *kubeObject, claim string, onTCP bool) {
	r, key := c.report, o.namespace()+"/"+o.Metadata.Name
	if o.isDryRun() {
		claim += " as a dry run, so it denies nothing"
	}
	if len(c.proxies) == 0 {
		reason := "no replica's configuration was read"
		if condition := o.findCondition("WaypointAccepted"); condition != nil {
			reason += "; istiod reports: " + condition.Message
		}
		r.addNotChecked("policy", "whether "+claim, errors.New(reason))
		return
	}
	for _, p := range c.proxies {
		l := p.policies
		switch {
		case l.badProvider[key] && !l.dryRun[key]:
			r.addCheck("policy", Failed, "policy "+o.Metadata.Name+" denies all requests that it matches, because istiod cannot use its provider",
				"Define the provider in meshConfig.extensionProviders. istiod's log has the reason.")
			return
		case l.enforced[key], o.isDryRun() && l.dryRun[key]:
			continue // this pod has loaded the policy
		case onTCP && !c.hasHTTPPort(o):
			return // istiod omits such ALLOW rules, and checkTCPPorts reports the effect
		default:
			result := Failed
			if o.isDryRun() {
				result = Warning
			}
			r.addCheck("policy", result, fmt.Sprintf("%s: no (it is not in the configuration of pod %s)", claim, p.pod),
				"If the policy is new, try again. Otherwise, check its status and istiod's log.")
			return
		}
	}
	r.addPassedCheck("policy", claim)
}

// hasHTTPPort reports whether the policy o covers a destination with an HTTP port.
func (c *policyChecker) hasHTTPPort(o *kubeObject) bool {
	return slices.ContainsFunc(c.destinations, func(d istio.Object) bool {
		isHTTP := d.Kind == "Workload" || slices.ContainsFunc(c.set.Ports(d), func(p istio.Port) bool { return p.HTTP })
		coversAll := o.targetsGateway(c.report.Gateway) || o.targets("GatewayClass", waypointClass)
		return isHTTP && (coversAll || o.targets(d.Kind, d.Name))
	})
}
