package verdict

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/proxypath"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file finds the DENY policies for pods that a waypoint defeats. Behind a
// waypoint, ztunnel sees the waypoint's identity instead of the client's.

// AnyClient names a namespace or a service account that no policy names.
const AnyClient = "any-client"

// FindHiddenClient returns a pitfall if ztunnel would deny a request because of
// p, but the request is allowed through a waypoint. It returns nil if there is no
// such request to the destinations that inScope selects. e is the enforcement of p
// in set.
func FindHiddenClient(
	set *manifest.Set, p *istio.Policy, e istio.Enforcement, inScope func(istio.Object) bool,
) (*istio.Pitfall, error) {
	rules := rulesAboutClients(p)
	if len(rules) == 0 {
		return nil, nil
	}
	actual, destinations := guardedDestinations(set, e)
	var incomplete error
	for _, d := range destinations {
		if !inScope(d) {
			continue
		}
		w := proxypath.WaypointOf(actual, d)
		if w == (istio.Object{}) {
			continue
		}
		request, err := findHiddenRequest(actual, p, rules, d, w)
		if request != nil {
			return describeHiddenClient(d, w, request), nil
		}
		if err != nil {
			incomplete = err
		}
	}
	return nil, incomplete
}

func describeHiddenClient(d, w istio.Object, request *query.Query) *istio.Pitfall {
	return &istio.Pitfall{
		ID: findingid.SeesWaypointIdentity,
		Text: fmt.Sprintf("For traffic through Gateway %s, ztunnel sees the waypoint's identity instead of the original client's. "+
			"The clients that this policy should deny can still connect through the waypoint. "+
			"For example, %s allows %v.", gatewayName(w), d, request),
		Fix: "Copy the rules about clients to a DENY policy that targets " + PolicyTarget(d, w) + ". " +
			"Keep this policy for connections that bypass the waypoint.",
	}
}

// PolicyTarget returns what the targetRefs of a policy must name to protect d at
// the waypoint w. They cannot name a workload.
func PolicyTarget(d, w istio.Object) string {
	if d.Kind == "Workload" {
		return "Gateway " + gatewayName(w)
	}
	return d.String()
}

// gatewayName returns the waypoint w as NAMESPACE/NAME.
func gatewayName(w istio.Object) string { return w.Namespace + "/" + w.Name }

// rulesAboutClients returns the rules of p that may depend on the client, with one
// source in each. It returns nil unless p is an enforced DENY policy.
func rulesAboutClients(p *istio.Policy) (rules []*securityv1beta1.Rule) {
	if p.Spec.GetAction() != securityv1beta1.AuthorizationPolicy_DENY || manifest.IsDryRun(p) {
		return nil
	}
	for _, rule := range p.Spec.GetRules() {
		if len(rule.GetFrom()) == 0 && len(rule.GetWhen()) > 0 {
			rules = append(rules, rule)
		}
		for _, from := range rule.GetFrom() {
			part := proto.CloneOf(rule)
			part.From = []*securityv1beta1.Rule_From{from}
			rules = append(rules, part)
		}
	}
	return rules
}

// guardedDestinations returns the workloads whose ztunnel is among the enforcers e,
// after their Services. In the returned copy of set, those Services select no other
// pods, so that a decision does not depend on which pod gets the request.
func guardedDestinations(set *manifest.Set, e istio.Enforcement) (*manifest.Set, []istio.Object) {
	isGuarded := map[istio.Object]bool{}
	for _, by := range e.By {
		if by.Enforcer == istio.ByZtunnel {
			isGuarded[by.Guards] = true
		}
	}
	var services, workloads []istio.Object
	isListed := map[*istio.Service]bool{}
	for i := range set.Mesh.Workloads {
		w := &set.Mesh.Workloads[i]
		if !isGuarded[workloadObject(w)] {
			continue
		}
		workloads = append(workloads, workloadObject(w))
		for _, s := range set.ServicesOf(w) {
			if !isListed[s] {
				isListed[s] = true
				services = append(services, s.Object)
			}
		}
	}
	narrowed := set.WithPolicies(set.Policies)
	for i := range narrowed.Mesh.Workloads {
		w := &narrowed.Mesh.Workloads[i]
		sharesService := slices.ContainsFunc(set.ServicesOf(w), func(s *istio.Service) bool { return isListed[s] })
		if sharesService && !isGuarded[workloadObject(w)] {
			w.Labels = nil
		}
	}
	return narrowed, append(services, workloads...)
}

func workloadObject(w *istio.Workload) istio.Object {
	return istio.Object{Kind: "Workload", Namespace: w.Namespace, Name: w.Name}
}

// findHiddenRequest returns a request that one of the rules of p matches, and that
// d allows through its waypoint w. It returns nil if there is none.
func findHiddenRequest(
	set *manifest.Set, p *istio.Policy, rules []*securityv1beta1.Rule, d, w istio.Object,
) (*query.Query, error) {
	// Clients without an identity cannot use a waypoint, and waypoints do not.
	waypoints := proxypath.WaypointPrincipals(set, set.WaypointPrincipal(w))
	usesWaypoint := &securityv1beta1.Condition{Key: "source.principal", Values: []string{"*"}, NotValues: waypoints}
	var meant []*securityv1beta1.Rule
	for _, rule := range rules {
		isExempt, err := exemptsWaypoint(set, p, rule, d, w)
		if err != nil {
			return nil, err
		}
		if !isExempt {
			limited := proto.CloneOf(rule)
			limited.When = append(limited.When, usesWaypoint)
			meant = append(meant, limited)
		}
	}
	if len(meant) == 0 {
		return nil, nil
	}
	intended := withOnlyRules(set, p, meant...)
	change, err := policydiff.FindChange(intended, set, d, func(change *policydiff.DecisionChange) bool {
		return policydiff.AllowsMore(change) && !change.Before.DecidingRule.IsZero()
	})
	if change == nil {
		return nil, err
	}
	return &change.ExampleRequest, nil
}

// exemptsWaypoint reports whether a rule of p makes an exception for the waypoint w
// of d. Such a rule is meant for the clients that bypass the waypoint.
func exemptsWaypoint(
	set *manifest.Set, p *istio.Policy, rule *securityv1beta1.Rule, d, w istio.Object,
) (bool, error) {
	evaluator := proxypath.Evaluator{Manifests: withOnlyRules(set, p, identityConditions(rule))}
	paths, err := evaluator.PossibleProxyPaths(proxypath.OptionsTo(set, d, true))
	if err != nil {
		return false, err
	}
	// A whole path would take a waypoint's pod for a client outside the mesh.
	denies := func(identity string) (bool, error) {
		q := query.Query{IsTCPConnection: true, ClientIdentity: identity}
		for _, path := range paths.Paths {
			for i := range path.Proxies {
				result, err := evaluator.EvaluateAt(&path.Proxies[i], q)
				if err != nil {
					return false, err
				}
				if proxypath.IsDenialByZtunnel(result) {
					return true, nil
				}
			}
		}
		return false, nil
	}
	deniesWaypoint, err := denies(set.WaypointPrincipal(w))
	if deniesWaypoint || err != nil {
		return false, err
	}
	// An exception for the pods' own namespace is meant for their neighbors, but
	// one for the namespace of a shared waypoint is meant for that waypoint.
	deniesOthers, err := denies(set.Principal(w.Namespace, AnyClient))
	if deniesOthers || err != nil || w.Namespace == d.Namespace {
		return deniesOthers, err
	}
	return denies(set.Principal(AnyClient, AnyClient))
}

// identityConditions returns rule with only its conditions on the client's identity.
func identityConditions(rule *securityv1beta1.Rule) *securityv1beta1.Rule {
	out := &securityv1beta1.Rule{}
	for _, from := range rule.GetFrom() {
		source := &securityv1beta1.Source{
			Principals:         from.GetSource().GetPrincipals(),
			NotPrincipals:      from.GetSource().GetNotPrincipals(),
			Namespaces:         from.GetSource().GetNamespaces(),
			NotNamespaces:      from.GetSource().GetNotNamespaces(),
			ServiceAccounts:    from.GetSource().GetServiceAccounts(),
			NotServiceAccounts: from.GetSource().GetNotServiceAccounts(),
			TrustDomains:       from.GetSource().GetTrustDomains(),
			NotTrustDomains:    from.GetSource().GetNotTrustDomains(),
		}
		if proto.Size(source) > 0 {
			out.From = append(out.From, &securityv1beta1.Rule_From{Source: source})
		}
	}
	for _, condition := range rule.GetWhen() {
		if key := condition.GetKey(); strings.HasPrefix(key, "source.") && key != "source.ip" {
			out.When = append(out.When, condition)
		}
	}
	return out
}

// withOnlyRules returns a copy of set in which nothing uses a waypoint, and whose
// only policy is p with the given rules.
func withOnlyRules(set *manifest.Set, p *istio.Policy, rules ...*securityv1beta1.Rule) *manifest.Set {
	alone := *p
	alone.Spec = proto.CloneOf(p.Spec)
	alone.Spec.Rules = rules
	out := set.WithPolicies([]manifest.Policy{{Policy: alone}})
	for i := range out.Mesh.Services {
		out.Mesh.Services[i].Waypoint = nil
	}
	for i := range out.Mesh.Workloads {
		out.Mesh.Workloads[i].Waypoint = nil
	}
	return out
}
