package istio

import (
	"slices"

	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

// WaypointClass is the name of the GatewayClass for waypoints. A policy in the
// root namespace may target it.
const WaypointClass = "istio-waypoint"

// These are the API groups of the resources that a targetRef may name, in
// addition to the empty core group, which istiod calls "core".
const (
	gatewayGroup = "gateway.networking.k8s.io"
	istioGroup   = "networking.istio.io"
)

var targetGroupByKind = map[string]string{
	"Service": "", "ServiceEntry": istioGroup, "Gateway": gatewayGroup, "GatewayClass": gatewayGroup,
}

// attachedPolicy is implemented by the specs of both AuthorizationPolicy and
// RequestAuthentication.
type attachedPolicy interface {
	GetSelector() *typev1beta1.WorkloadSelector
	GetTargetRef() *typev1beta1.PolicyTargetReference
	GetTargetRefs() []*typev1beta1.PolicyTargetReference
}

// targetRefs returns the resources that p targets. The older targetRef field is
// used only if targetRefs is empty.
func targetRefs(p attachedPolicy) []*typev1beta1.PolicyTargetReference {
	refs := p.GetTargetRefs()
	if len(refs) == 0 && p.GetTargetRef() != nil {
		refs = []*typev1beta1.PolicyTargetReference{p.GetTargetRef()}
	}
	return refs
}

// isSupportedTargetRef reports whether ref has a kind that policies may target,
// and the correct API group for that kind.
func isSupportedTargetRef(ref *typev1beta1.PolicyTargetReference) bool {
	group, ok := targetGroupByKind[ref.GetKind()]
	return ok && canonicalGroup(ref.GetGroup()) == group
}

func canonicalGroup(group string) string {
	if group == "core" {
		return ""
	}
	return group
}

// IsSelectedBy reports whether a policy, RequestAuthentication or plugin in
// namespace attaches to t through the selector or targetRefs of its spec.
func (t *Target) IsSelectedBy(namespace string, spec interface {
	GetSelector() *typev1beta1.WorkloadSelector
	GetTargetRef() *typev1beta1.PolicyTargetReference
	GetTargetRefs() []*typev1beta1.PolicyTargetReference
},
) bool {
	kind := "AuthorizationPolicy"
	if _, ok := spec.(*securityv1beta1.RequestAuthentication); ok {
		kind = "RequestAuthentication"
	}
	return t.skipReason(kind, namespace, spec) == ""
}

// skipReason returns the reason why p, a policy of the given kind and
// namespace, does not apply to the target. It returns "" if the policy applies.
func (t *Target) skipReason(kind, namespace string, p attachedPolicy) string {
	refs := targetRefs(p)
	if t.Workload != nil && (len(refs) == 0 || t.Gateway.Name == "") {
		return t.explainWhyPolicySkipsWorkload(namespace, p)
	}
	if len(refs) == 0 {
		if p.GetSelector() != nil {
			return "has a selector, which waypoints ignore; use targetRefs to target the Service or Gateway"
		}
		return "has no targetRefs; waypoints do not enforce namespace-wide or mesh-wide policies"
	}
	if !t.seesPoliciesFromNamespace(kind, namespace) {
		return "is in a namespace from which this istiod version does not apply policies to this waypoint"
	}
	for _, ref := range refs {
		if isSupportedTargetRef(ref) && t.isTargetedBy(ref, namespace) {
			return ""
		}
	}
	return "targets other resources"
}

// isTargetedBy reports whether ref, a targetRef of a policy in the given
// namespace, refers to the target.
func (t *Target) isTargetedBy(ref *typev1beta1.PolicyTargetReference, namespace string) bool {
	switch ref.GetKind() {
	case "Service", "ServiceEntry":
		return slices.ContainsFunc(t.Objects, func(o Object) bool {
			return o.Kind == ref.GetKind() && o.Name == ref.GetName() && o.Namespace == namespace
		})
	case "GatewayClass":
		return t.Workload == nil && t.Version.requiresGatewayNamespace() && namespace == t.RootNamespace &&
			ref.GetName() == WaypointClass
	}
	if t.Gateway.Name == "" || ref.GetName() != t.Gateway.Name {
		return false
	}
	if ns := ref.GetNamespace(); ns != "" && ns != t.Gateway.Namespace {
		return false
	}
	return namespace == t.Gateway.Namespace || !t.Version.requiresGatewayNamespace()
}

// seesPoliciesFromNamespace reports whether istiod considers policies from the
// given namespace when it configures the proxy t. kind is the resource kind,
// such as "AuthorizationPolicy". The result is always true since Istio 1.25.
// Earlier releases search only some namespaces.
func (t *Target) seesPoliciesFromNamespace(kind, namespace string) bool {
	if t.Version.requiresGatewayNamespace() {
		return true
	}
	if kind == "AuthorizationPolicy" && len(t.Objects) > 0 {
		return slices.ContainsFunc(t.Objects, func(o Object) bool { return o.Namespace == namespace })
	}
	return namespace == t.Gateway.Namespace || namespace == t.RootNamespace
}
