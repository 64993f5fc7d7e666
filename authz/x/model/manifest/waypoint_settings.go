package manifest

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
)

// This file interprets the settings of package proxysetting as the proxy does.

// applySettings sets the fields of w for the given variables of its proxy. trustDomains
// lists the domains that the proxy takes for equivalent.
func applySettings(w *query.Waypoint, variables map[string]string, trustDomains []string) {
	gateways, gatewayMistakes := proxysetting.ParseGateways(variables[proxysetting.TrustedGateways])
	w.TrustedGateways = istio.ExpandAliases(gateways, trustDomains)
	for _, err := range gatewayMistakes {
		w.Mistakes = append(w.Mistakes, proxysetting.TrustedGateways+" has an "+err.Error())
	}

	services, serviceMistakes := proxysetting.ParseServices(variables[proxysetting.KeepEscapedSlashes])
	w.KeepEscapedSlashes = services
	for _, err := range serviceMistakes {
		w.Mistakes = append(w.Mistakes, proxysetting.KeepEscapedSlashes+" has an "+err.Error())
	}
}

// acceptedTrustDomains returns [Set.TrustDomains], followed by the domains of
// caCertificates. istiod sends a proxy all of them in one list.
func (s *Set) acceptedTrustDomains() []string {
	return append(s.TrustDomains(), s.FederatedTrustDomains()...)
}

// FederatedTrustDomains returns the domains of caCertificates that are not among
// [Set.TrustDomains].
func (s *Set) FederatedTrustDomains() (domains []string) {
	for _, root := range s.MeshConfig.GetCaCertificates() {
		domains = append(domains, root.GetTrustDomains()...)
	}
	own := s.TrustDomains()
	return slices.DeleteFunc(domains, func(domain string) bool { return slices.Contains(own, domain) })
}

// WaypointRuntimeFor is like [Set.WaypointRuntime] for the requests that waypoint gets for
// the given Services or ServiceEntries. If there are none, they address a pod or any Service.
func (s *Set) WaypointRuntimeFor(waypoint istio.Object, called ...istio.Object) query.Waypoint {
	w := s.WaypointRuntime(waypoint)
	for _, service := range called {
		w.Called = append(w.Called, s.SettingNames(service)...)
	}
	return w
}

// SettingNames returns the entries by which [proxysetting.KeepEscapedSlashes] can list
// a Service or ServiceEntry.
func (s *Set) SettingNames(service istio.Object) (names []proxysetting.Service) {
	if service.Kind != "ServiceEntry" {
		return []proxysetting.Service{{Namespace: service.Namespace, Name: service.Name}}
	}
	for _, host := range s.ServiceEntryHosts(service) {
		names = append(names, proxysetting.Service{Namespace: service.Namespace, Name: strings.ToLower(host)})
	}
	return names
}
