package manifests

import (
	"cmp"
	"fmt"
	"slices"

	networkingv1 "istio.io/api/networking/v1alpha3"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// A destinationRule holds the traffic policy and the subsets of a Service.
type destinationRule struct {
	source *manifestDocument
	host   string // fully qualified
	spec   *networkingv1.DestinationRule
}

// A TrafficPolicy is the part of Istio's traffic policy that the demo
// simulates. Any field may be nil.
type TrafficPolicy struct {
	LoadBalancer     *networkingv1.LoadBalancerSettings
	ConnectionPool   *networkingv1.ConnectionPoolSettings
	OutlierDetection *networkingv1.OutlierDetection
}

// policySettings is implemented by a traffic policy and by its port-level
// settings.
type policySettings interface {
	GetLoadBalancer() *networkingv1.LoadBalancerSettings
	GetConnectionPool() *networkingv1.ConnectionPoolSettings
	GetOutlierDetection() *networkingv1.OutlierDetection
	GetTls() *networkingv1.ClientTLSSettings
}

// Subsets returns the subsets of s.
func (s *Service) Subsets() []*networkingv1.Subset {
	var all []*networkingv1.Subset
	for _, rule := range s.rules {
		for _, subset := range rule.spec.GetSubsets() {
			sameName := func(old *networkingv1.Subset) bool { return old.GetName() == subset.GetName() }
			if !slices.ContainsFunc(all, sameName) {
				all = append(all, subset)
			}
		}
	}
	return all
}

// TrafficPolicy returns the DestinationRule traffic policy for a port and
// subset of the Service s. The subset may be empty. As in Istio, port-level
// settings replace the enclosing policy entirely, whereas a subset's policy
// overrides only the settings that it specifies.
func (s *Service) TrafficPolicy(port uint16, subset string) TrafficPolicy {
	var base, override *networkingv1.TrafficPolicy
	for _, rule := range s.rules {
		base = cmp.Or(base, rule.spec.GetTrafficPolicy())
	}
	for _, candidate := range s.Subsets() {
		if candidate.GetName() == subset {
			override = cmp.Or(override, candidate.GetTrafficPolicy())
		}
	}
	first, second := settingsForPort(override, port), settingsForPort(base, port)
	return TrafficPolicy{
		LoadBalancer:     cmp.Or(first.GetLoadBalancer(), second.GetLoadBalancer()),
		ConnectionPool:   cmp.Or(first.GetConnectionPool(), second.GetConnectionPool()),
		OutlierDetection: cmp.Or(first.GetOutlierDetection(), second.GetOutlierDetection()),
	}
}

func settingsForPort(policy *networkingv1.TrafficPolicy, port uint16) policySettings {
	for _, settings := range policy.GetPortLevelSettings() {
		if settings.GetPort().GetNumber() == uint32(port) {
			return settings
		}
	}
	return policy
}

func (r *meshReader) readDestinationRule(d *manifestDocument) error {
	spec := &networkingv1.DestinationRule{}
	if err := d.DecodeProtoSpec(spec); err != nil {
		return err
	}
	if err := validateDestinationRule(d, spec); err != nil {
		return err
	}
	namespace, name, ok := r.parseHost(d, spec.GetHost())
	switch {
	case !ok:
		r.warnf(d, "skipped because the host %q is not a Service", spec.GetHost())
		return nil
	case spec.GetWorkloadSelector() != nil:
		r.warnf(d, "skipped because the demo does not simulate workloadSelector")
		return nil
	}
	r.warnUnsupported(d, "spec", spec, "host", "subsets", "exportTo", "trafficPolicy")
	r.checkTrafficPolicy(d, "spec.trafficPolicy", spec.GetTrafficPolicy())
	for i, subset := range spec.GetSubsets() {
		r.checkTrafficPolicy(d, fmt.Sprintf("spec.subsets[%d].trafficPolicy", i), subset.GetTrafficPolicy())
	}
	r.destinationRules = append(r.destinationRules, &destinationRule{d, mesh.ServiceHost(namespace, name), spec})
	return nil
}

// attachDestinationRules gives each Service the rules from the first namespace
// that has any: the waypoint's, the Service's own, or the root namespace.
func (r *meshReader) attachDestinationRules() {
	slices.SortFunc(r.destinationRules, func(a, b *destinationRule) int { return compareAge(a.source, b.source) })
	waypoint := r.mesh.Waypoint.Namespace
	for _, rule := range r.destinationRules {
		d, s := rule.source, r.mesh.ServiceForHost(rule.host)
		if s == nil {
			r.warnf(d, "skipped because the host %q is not a Service", rule.spec.GetHost())
			continue
		}
		order := []string{waypoint, s.Namespace, rootNamespace}
		if r.mesh.assumedWaypoint {
			order = order[1:]
		}
		rank := func(rule *destinationRule) int { return slices.Index(order, rule.source.Namespace) }
		switch {
		case rank(rule) < 0:
			r.warnf(d, "skipped because it is not in the namespace of the Service or of the waypoint, or in %s",
				rootNamespace)
		case !r.mesh.isVisible(rule.spec.GetExportTo(), d.Namespace, s.Namespace):
			r.warnf(d, notExportedMessage, waypoint)
		case len(s.rules) == 0:
			s.rules = []*destinationRule{rule}
		case rank(rule) > rank(s.rules[0]):
			r.warnf(d, "skipped because %s takes precedence", s.rules[0].source)
		case rank(rule) < rank(s.rules[0]):
			for _, hidden := range s.rules {
				r.warnf(hidden.source, "skipped because %s takes precedence", d)
			}
			s.rules = []*destinationRule{rule}
		default:
			if !slices.Equal(rule.spec.GetExportTo(), s.rules[0].spec.GetExportTo()) {
				r.warnf(d, "the demo merges it with %s, but a cluster may not, because spec.exportTo differs",
					s.rules[0].source)
			}
			s.rules = append(s.rules, rule)
		}
	}
}

// checkTrafficPolicy warns about the settings that the demo does not simulate.
func (r *meshReader) checkTrafficPolicy(d *manifestDocument, path string, policy *networkingv1.TrafficPolicy) {
	r.warnUnsupported(d, path, policy, "loadBalancer", "connectionPool", "outlierDetection", "tls",
		"portLevelSettings")
	r.checkPolicySettings(d, path, policy)
	for i, settings := range policy.GetPortLevelSettings() {
		r.checkPolicySettings(d, fmt.Sprintf("%s.portLevelSettings[%d]", path, i), settings)
	}
}

func (r *meshReader) checkPolicySettings(d *manifestDocument, path string, s policySettings) {
	balancer, pool := s.GetLoadBalancer(), s.GetConnectionPool()
	r.warnUnsupported(d, path+".loadBalancer", balancer, "simple", "consistentHash")
	if balancer.GetSimple() == networkingv1.LoadBalancerSettings_PASSTHROUGH {
		r.warnIgnoredField(d, path+".loadBalancer.simple")
	}
	r.warnUnsupported(d, path+".loadBalancer.consistentHash", balancer.GetConsistentHash(),
		"httpHeaderName", "httpCookie", "useSourceIp", "httpQueryParameterName")
	r.warnUnsupported(d, path+".connectionPool.tcp", pool.GetTcp(), "maxConnections", "connectTimeout")
	r.warnUnsupported(d, path+".connectionPool.http", pool.GetHttp(),
		"http1MaxPendingRequests", "http2MaxRequests", "maxRequestsPerConnection", "maxRetries", "idleTimeout")
	r.warnUnsupported(d, path+".outlierDetection", s.GetOutlierDetection(),
		"consecutive5xxErrors", "consecutiveGatewayErrors", "interval", "baseEjectionTime", "maxEjectionPercent",
		"minHealthPercent")
	// HBONE already uses Istio's mutual TLS, so only TLS origination is
	// missing.
	mode := s.GetTls().GetMode()
	if mode == networkingv1.ClientTLSSettings_SIMPLE || mode == networkingv1.ClientTLSSettings_MUTUAL {
		r.warnIgnoredField(d, path+".tls")
	}
}
