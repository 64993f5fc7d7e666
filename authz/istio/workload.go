package istio

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	securityv1beta1 "istio.io/api/security/v1beta1"
	typev1beta1 "istio.io/api/type/v1beta1"
)

// What the proxy of a workload itself enforces. The rules of a sidecar are translated as those of a waypoint are; a ztunnel gets what istiod's
// convertAuthorizationPolicy (pilot/pkg/serviceregistry/ambient) leaves of a policy, and compares as its src/rbac.rs does.

// IsSelectedBy tells whether the selector of a policy is for the workload; nil, for a policy without one, is for all.
//
// For a ztunnel istiod tells apart "selector: {}", which is for none of its workloads, and "selector: {matchLabels: {}}", which is for all. Sidecars
// take both for all.
func (w *Workload) IsSelectedBy(s *typev1beta1.WorkloadSelector) bool {
	if SelectsNobody(s) && w.Mode == Ambient {
		return false
	}
	return matchesLabels(s.GetMatchLabels(), w.Labels)
}

// SelectsNobody tells whether a selector is for no workload in ambient mode, whatever its labels: one that does not even have a list of labels. A copy by
// [proto.Clone] no longer tells an empty list from none.
func SelectsNobody(s *typev1beta1.WorkloadSelector) bool { return s != nil && s.MatchLabels == nil }

// atZtunnel tells whether the rules are those that a ztunnel enforces.
func (t *Target) isZtunnel() bool { return t.Workload != nil && t.Workload.Mode == Ambient }

// excludesFromWorkload is excludes for the proxy of a workload.
func (t *Target) workloadExclusionReason(namespace string, p attachablePolicy) string {
	switch {
	case len(targetRefs(p)) > 0:
		return "has targetRefs, so only waypoints and gateways enforce it"
	case namespace != t.Workload.Namespace && namespace != t.RootNamespace:
		return "applies to another namespace"
	case !t.Workload.IsSelectedBy(p.GetSelector()):
		return "selects other pods"
	}
	return ""
}

// notSent tells why istiod keeps a policy from a ztunnel; "" where it does not.
func (t *Target) ztunnelExclusionReason(p *Policy) string {
	if !t.isZtunnel() {
		return ""
	}
	if action := p.Spec.GetAction(); action == customAction || action == auditAction {
		return fmt.Sprintf("has action %s, but ztunnel supports only ALLOW and DENY", action)
	}
	if dry, _ := strconv.ParseBool(p.Annotations[DryRun]); dry && t.Version.withholdsZtunnelDryRuns() { // anything else counts as false
		return "is a dry run, which istiod does not send to ztunnel"
	}
	return ""
}

// sentToZtunnel is what a ztunnel makes of a rule: nil for one that matches nothing there. Why names what is not seen there.
func reduceRuleForZtunnel(r *securityv1beta1.Rule, allow bool) (reduced *securityv1beta1.Rule, reason string) {
	e := effectAtZtunnel(r, allow)
	if lost := slices.Concat(e.httpFields, e.droppedFields); len(lost) > 0 {
		reason = "ztunnel cannot evaluate " + strings.Join(lost, ", ") +
			", so the rule is enforced without that condition"
		if e.neverMatches {
			reason = "ztunnel cannot evaluate " + strings.Join(lost, ", ") + ", so the rule matches nothing"
		}
	}
	if e.neverMatches || r == nil {
		return nil, reason
	}
	reduced = &securityv1beta1.Rule{When: r.GetWhen()}
	for _, to := range r.GetTo() {
		if o := to.GetOperation(); len(o.GetPorts())+len(o.GetNotPorts()) > 0 { // one without anything left matches nothing
			reduced.To = append(reduced.To, &securityv1beta1.Rule_To{
				Operation: &securityv1beta1.Operation{Ports: o.GetPorts(), NotPorts: o.GetNotPorts()},
			})
		}
	}
	for _, from := range r.GetFrom() {
		if len(nonEmptyFields("", l4SourceLists(from.GetSource()))) == 0 {
			continue
		}
		s := proto.CloneOf(from.GetSource())
		s.RequestPrincipals, s.NotRequestPrincipals, s.RemoteIpBlocks, s.NotRemoteIpBlocks = nil, nil, nil, nil
		s.TrustDomains, s.NotTrustDomains = nil, nil
		reduced.From = append(reduced.From, &securityv1beta1.Rule_From{Source: s})
	}
	return reduced, reason
}
