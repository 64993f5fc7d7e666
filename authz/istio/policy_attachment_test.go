package istio

import (
	"strings"
	"testing"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

// TestGatewayClassAttachment verifies that a policy that targets the waypoint
// GatewayClass applies to a waypoint only if it is in the root namespace and
// the release supports such policies.
func TestGatewayClassAttachment(t *testing.T) {
	for _, c := range []struct {
		version         Version
		namespace, name string
		want            bool
	}{
		{Newest, "istio-system", WaypointClass, true},
		{Newest, "istio-system", "istio", false},
		{Newest, "infra", WaypointClass, false},
		{V124, "istio-system", WaypointClass, false},
	} {
		waypoint := Target{
			Gateway:       Object{Group: gatewayGroup, Kind: "Gateway", Namespace: "infra", Name: "waypoint"},
			Version:       c.version,
			RootNamespace: "istio-system",
		}
		got := waypoint.skipReason("AuthorizationPolicy", c.namespace, &securityv1beta1.AuthorizationPolicy{
			TargetRefs: []*typev1beta1.PolicyTargetReference{
				{Group: gatewayGroup, Kind: "GatewayClass", Name: c.name},
			},
		})
		if (got == "") != c.want {
			t.Errorf("%v, class %s in %s: skipReason() = %q, want applicable = %v",
				c.version, c.name, c.namespace, got, c.want)
		}
	}
}

// TestWhichPoliciesApplyToGatewayAndApplicationPods verifies which policies
// apply to the pods of a non-waypoint gateway and to ordinary pods. The
// expected value is "" if the policy applies, and otherwise a substring of the
// reason.
func TestWhichPoliciesApplyToGatewayAndApplicationPods(t *testing.T) {
	ref := func(kind, name string) *securityv1beta1.AuthorizationPolicy {
		group := map[string]string{"Gateway": gatewayGroup, "GatewayClass": gatewayGroup}[kind]
		return &securityv1beta1.AuthorizationPolicy{
			TargetRefs: []*typev1beta1.PolicyTargetReference{{Group: group, Kind: kind, Name: name}},
		}
	}
	selects := func(app string) *securityv1beta1.AuthorizationPolicy {
		return &securityv1beta1.AuthorizationPolicy{
			Selector: &typev1beta1.WorkloadSelector{MatchLabels: map[string]string{"app": app}},
		}
	}
	pods := &Workload{Namespace: "infra", Labels: map[string]string{"app": "gw"}, Mode: HasSidecar}
	gateway := Target{
		Workload:      pods,
		Gateway:       Object{Group: gatewayGroup, Kind: "Gateway", Namespace: "infra", Name: "gw"},
		Version:       Newest,
		RootNamespace: "istio-system",
	}
	alone := Target{Workload: pods, Version: Newest, RootNamespace: "istio-system"}
	for _, c := range []struct {
		namespace        string
		policy           *securityv1beta1.AuthorizationPolicy
		ofGateway, alone string
	}{
		{"infra", &securityv1beta1.AuthorizationPolicy{}, "", ""},
		{"istio-system", &securityv1beta1.AuthorizationPolicy{}, "", ""},
		{"shop", &securityv1beta1.AuthorizationPolicy{}, "another namespace", "another namespace"},
		{"infra", selects("gw"), "", ""},
		{"infra", selects("other"), "other pods", "other pods"},
		{"infra", ref("Gateway", "gw"), "", "has targetRefs"},
		{"infra", ref("Gateway", "other"), "targets other resources", "has targetRefs"},
		{"infra", ref("Service", "gw"), "targets other resources", "has targetRefs"},
		{"istio-system", ref("GatewayClass", WaypointClass), "targets other resources", "has targetRefs"},
	} {
		for want, target := range map[string]*Target{"gateway " + c.ofGateway: &gateway, "alone " + c.alone: &alone} {
			_, want, _ = strings.Cut(want, " ")
			got := target.skipReason("AuthorizationPolicy", c.namespace, c.policy)
			if (got == "") != (want == "") || !strings.Contains(got, want) {
				t.Errorf("skipReason(%s, %v) = %q, want %q", c.namespace, c.policy, got, want)
			}
		}
	}
}

// TestGatewayAttachment verifies when a policy with a targetRef to a Gateway
// named "waypoint" applies to the waypoint in namespace infra.
//
// Istio 1.24 differs from later releases, because it matches a Gateway by name
// only. It reads a service's authorization policies from the service's
// namespace. It reads all other policies from the waypoint's namespace and the
// root namespace.
func TestGatewayAttachment(t *testing.T) {
	const policy, tokens = "AuthorizationPolicy", "RequestAuthentication"
	service := []Object{{Kind: "Service", Namespace: "shop", Name: "cart"}}
	for _, c := range []struct {
		version                 Version
		kind                    string
		objects                 []Object
		namespace, refNamespace string // of the policy and of its targetRef
		want                    bool
	}{
		{Newest, policy, service, "infra", "", true},
		{Newest, policy, service, "infra", "infra", true},
		{Newest, policy, service, "infra", "shop", false},
		{Newest, policy, service, "shop", "infra", false},
		{V124, policy, service, "shop", "", true},
		{V124, policy, service, "infra", "", false},
		{V124, policy, nil, "infra", "", true},
		{V124, policy, nil, "istio-system", "", true},
		{V124, policy, nil, "shop", "", false},
		{V124, tokens, service, "infra", "", true},
		{V124, tokens, service, "shop", "", false},
	} {
		waypoint := Target{
			Gateway:       Object{Namespace: "infra", Name: "waypoint"},
			Objects:       c.objects,
			Version:       c.version,
			RootNamespace: "istio-system",
		}
		got := waypoint.skipReason(c.kind, c.namespace, &securityv1beta1.AuthorizationPolicy{
			TargetRefs: []*typev1beta1.PolicyTargetReference{
				{Group: gatewayGroup, Kind: "Gateway", Namespace: c.refNamespace, Name: "waypoint"},
			},
		})
		if (got == "") != c.want {
			t.Errorf("skipReason(%+v) = %q, want applicable = %v", c, got, c.want)
		}
	}
}
