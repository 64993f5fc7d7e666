package istio

import (
	"cmp"
	"slices"
	"strings"

	securityv1beta1 "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// Pods behind a waypoint have rules of two kinds. Some are about the gateways in
// front of the pods, and are correct there. The others are about the original
// clients, which the pods cannot see. This file tells them apart by the names in a
// rule. It does not say what a rule matches; only the evaluator does.

// clientNames holds the values with which one part of a rule names clients.
type clientNames struct{ principals, serviceAccounts, namespaces []string }

// listedClients returns the clients that each source of r names, and those that its
// conditions name. If exempted is true, it reads the fields such as notPrincipals.
func listedClients(r *securityv1beta1.Rule, exempted bool) (sources []clientNames, conditions []clientNames) {
	for _, from := range r.GetFrom() {
		s := from.GetSource()
		names := clientNames{s.GetPrincipals(), s.GetServiceAccounts(), s.GetNamespaces()}
		if exempted {
			names = clientNames{s.GetNotPrincipals(), s.GetNotServiceAccounts(), s.GetNotNamespaces()}
		}
		sources = append(sources, names)
	}
	for _, w := range r.GetWhen() {
		values := w.GetValues()
		if exempted {
			values = w.GetNotValues()
		}
		switch w.GetKey() {
		case "source.principal":
			conditions = append(conditions, clientNames{principals: values})
		case "source.serviceAccount":
			conditions = append(conditions, clientNames{serviceAccounts: values})
		case "source.namespace":
			conditions = append(conditions, clientNames{namespaces: values})
		}
	}
	return sources, conditions
}

// isAboutGateways reports whether r is an ALLOW rule that admits only gateways, or a
// DENY rule that exempts a waypoint and singles out no clients. The latter is how
// Istio's documentation makes a waypoint mandatory.
func (an *analyzer) isAboutGateways(r *securityv1beta1.Rule) bool {
	holds := an.listsOnlyGateways
	if an.isDenyPolicy() && !singlesOutClients(r) && !an.singlesOutOtherDomains(r) {
		holds = an.listsWaypoint
	} else if !an.isAllowPolicy() {
		return false
	}
	sources, conditions := listedClients(r, an.isDenyPolicy())
	holdsForAllSources := len(sources) > 0 && all(sources, holds)
	return holdsForAllSources || slices.ContainsFunc(conditions, holds)
}

// exemptsClients reports whether r is a DENY rule that exempts a client which is no gateway.
func (an *analyzer) exemptsClients(r *securityv1beta1.Rule) bool {
	listsClient := func(names clientNames) bool {
		return slices.Contains(slices.Concat(an.gatewayKinds(names)...), noGateway)
	}
	sources, conditions := listedClients(r, true)
	return an.isDenyPolicy() && slices.ContainsFunc(slices.Concat(sources, conditions), listsClient)
}

// singlesOutClients reports whether r applies only to clients that it names. They can
// evade such a DENY rule by calling through the waypoint that it exempts.
func singlesOutClients(r *securityv1beta1.Rule) bool {
	namesSome := func(names clientNames) bool {
		values := slices.Concat(names.principals, names.serviceAccounts, names.namespaces)
		return slices.ContainsFunc(values, func(v string) bool { return v != "*" })
	}
	sources, conditions := listedClients(r, false)
	return slices.ContainsFunc(sources, namesSome) || slices.ContainsFunc(conditions, namesSome)
}

// singlesOutOtherDomains reports whether a part of r applies only to clients from other
// trust domains than the mesh's. They too can evade a DENY rule through the waypoint.
func (an *analyzer) singlesOutOtherDomains(r *securityv1beta1.Rule) bool {
	listsOwnDomain := func(domains []string) bool {
		isListed := func(own string) bool { return matchesAnyTrustDomain(own, domains) }
		return slices.ContainsFunc(an.mesh.trustDomains(), isListed)
	}
	omitsOwnDomain := func(listed, excluded []string) bool {
		return (len(listed) > 0 && !listsOwnDomain(listed)) || listsOwnDomain(excluded)
	}

	inSource := func(from *securityv1beta1.Rule_From) bool {
		return omitsOwnDomain(from.GetSource().GetTrustDomains(), from.GetSource().GetNotTrustDomains())
	}
	inCondition := func(w *securityv1beta1.Condition) bool {
		return w.GetKey() == trustDomainKey && omitsOwnDomain(w.GetValues(), w.GetNotValues())
	}
	return slices.ContainsFunc(r.GetFrom(), inSource) || slices.ContainsFunc(r.GetWhen(), inCondition)
}

// listsOnlyGateways reports whether one of the fields in names has only gateways.
func (an *analyzer) listsOnlyGateways(names clientNames) bool {
	return slices.ContainsFunc(an.gatewayKinds(names), func(field []gatewayKind) bool {
		return len(field) > 0 && !slices.Contains(field, noGateway)
	})
}

func (an *analyzer) listsWaypoint(names clientNames) bool {
	return slices.Contains(slices.Concat(an.gatewayKinds(names)...), waypointGateway)
}

// A gatewayKind says what a value in a rule names.
type gatewayKind uint8

const (
	noGateway gatewayKind = iota
	waypointGateway
	otherGateway // an ingress or egress gateway
)

// gatewayKinds returns the kind of each value of each field in names.
func (an *analyzer) gatewayKinds(names clientNames) [][]gatewayKind {
	var principals, accounts, namespaces []gatewayKind
	for _, principal := range names.principals {
		principals = append(principals, an.mesh.kindOfPrincipal(principal))
	}
	for _, account := range names.serviceAccounts {
		namespace, name, hasNamespace := strings.Cut(account, "/")
		if !hasNamespace {
			namespace = an.policy.Namespace
			name = account
		}
		accounts = append(accounts, an.mesh.kindOfAccount(namespace, name))
	}
	for _, namespace := range names.namespaces {
		namespaces = append(namespaces, an.mesh.kindOfNamespace(namespace))
	}
	return [][]gatewayKind{principals, accounts, namespaces}
}

func (x *meshIndex) kindOfPrincipal(principal string) gatewayKind {
	if p, ok := istioname.ParsePrincipal(principal); ok { // the trust domain may be a wildcard
		if p.ServiceAccount == "*" {
			return x.kindOfNamespace(p.Namespace)
		}
		return x.kindOfAccount(p.Namespace, strings.TrimSuffix(p.ServiceAccount, "*"))
	}
	if suffix, ok := strings.CutPrefix(principal, "*"); ok && strings.Contains(accountIn(suffix), "waypoint") {
		return waypointGateway // such as */sa/waypoint, for the waypoints of all namespaces
	}
	if prefix, ok := strings.CutSuffix(principal, "/*"); ok {
		_, namespace, _ := strings.Cut(prefix, "/ns/")
		return x.kindOfNamespace(namespace)
	}
	return noGateway
}

// accountIn returns the part of the end of a principal that belongs to its account.
func accountIn(suffix string) string { return suffix[strings.LastIndexByte(suffix, '/')+1:] }

func (x *meshIndex) kindOfAccount(namespace, account string) gatewayKind {
	if kind, ok := x.gatewayKindByAccount[namespace+"/"+account]; ok {
		return kind
	}
	if strings.Contains(account, "waypoint") { // the mesh may lack its Gateway
		return waypointGateway
	}
	return noGateway
}

// kindOfNamespace returns waypointGateway for a namespace that has nothing but
// waypoints, which other namespaces then share.
func (x *meshIndex) kindOfNamespace(namespace string) gatewayKind {
	if x.hasOnlyWaypoints[namespace] {
		return waypointGateway
	}
	return noGateway
}

// indexGatewayAccounts fills gatewayKindByAccount and hasOnlyWaypoints.
func (x *meshIndex) indexGatewayAccounts() {
	x.gatewayKindByAccount = map[string]gatewayKind{}
	x.hasOnlyWaypoints = map[string]bool{}
	for _, g := range x.Gateways {
		if g.IsWaypoint() {
			x.gatewayKindByAccount[g.Namespace+"/"+cmp.Or(g.ServiceAccount, g.Name)] = waypointGateway
			x.hasOnlyWaypoints[g.Namespace] = true
		} else {
			x.gatewayKindByAccount[g.Namespace+"/"+cmp.Or(g.ServiceAccount, g.Name+"-"+g.Class)] = otherGateway
		}
	}
	for _, s := range x.Services {
		if x.gateway(s.Namespace, s.Name) == nil { // istiod creates a Service for a waypoint
			delete(x.hasOnlyWaypoints, s.Namespace)
		}
	}
	for _, w := range x.Workloads {
		if w.Labels[gatewayNameLabel] == "" {
			delete(x.hasOnlyWaypoints, w.Namespace)
		}
	}
}

func all[T any](list []T, holds func(T) bool) bool {
	return !slices.ContainsFunc(list, func(v T) bool { return !holds(v) })
}
