package istio

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
)

// This file words the advice for a rule with HTTP attributes that only ztunnel enforces.

// warnAboutHTTPFields adds a pitfall of the given kind for the rule at path. fields are its
// HTTP attributes, and workloads are those whose ztunnel enforces it.
func (an *analyzer) warnAboutHTTPFields(
	kind policyMisconfigurationKind, path string, fields []string, workloads []*Workload,
) {
	field := path + fields[0]
	if kind != pitfallL7DenyClosesPods {
		an.addWarning(kind, field, joinNames(fields), joinWorkloadNames(workloads))
		return
	}

	services := an.servicesOf(workloads)
	t := an.newPitfall(kind, field, joinNames(fields), joinWorkloadNames(workloads),
		an.describeTargetRefs(services), an.describeRemoval())
	lacksWaypoint := func(s *Service) bool { return an.mesh.waypointOfService(s) == nil }
	if len(services) == 0 || slices.ContainsFunc(services, lacksWaypoint) {
		t.Fix += " A waypoint must exist first, for each Service. " + findingid.EnrollmentCaution
	}
	an.addPitfall(t)
}

// servicesOf returns the Services and ServiceEntries that select one of workloads, in the
// mesh's order. It omits the headless ones, whose clients call the pods' addresses.
func (an *analyzer) servicesOf(workloads []*Workload) []*Service {
	found := map[*Service]bool{}
	for _, w := range workloads {
		for _, s := range an.mesh.servicesByWorkload[w] {
			if !s.Headless {
				found[s] = true
			}
		}
	}
	return slices.SortedFunc(maps.Keys(found), func(a, b *Service) int {
		return an.mesh.sliceIndexByService[a] - an.mesh.sliceIndexByService[b]
	})
}

// maxTargetRefs is the number of targetRefs that Istio's API accepts in one policy.
const maxTargetRefs = 16

// describeTargetRefs returns the field targetRefs for services as YAML. It returns a
// description instead if they are not known, or if one policy cannot name them all.
func (an *analyzer) describeTargetRefs(services []*Service) string {
	const everyService = "targetRefs to every Service that selects the pods"
	switch {
	case len(services) == 0:
		return everyService
	case slices.ContainsFunc(services, func(s *Service) bool { return s.Namespace != an.policy.Namespace }):
		return everyService + " (one policy in each namespace)"
	case len(services) > maxTargetRefs:
		return fmt.Sprintf("%s (one policy for each %d of them)", everyService, maxTargetRefs)
	}

	var refs []string
	for _, s := range services {
		group := ""
		if s.Kind == "ServiceEntry" {
			group = "networking.istio.io"
		}
		refs = append(refs, fmt.Sprintf("{kind: %s, group: %q, name: %q}", s.Kind, group, s.Name))
	}
	return "targetRefs: [" + strings.Join(refs, ", ") + "]"
}

// describeRemoval says what to do with a rule that has been copied to the waypoint.
func (an *analyzer) describeRemoval() string {
	readsHTTP := func(by EnforcedBy) bool { return by.L7 }
	hasNoLabels := len(an.policy.Spec.GetSelector().GetMatchLabels()) == 0
	if hasNoLabels || slices.ContainsFunc(an.analysisResult.By, readsHTTP) {
		return "keep the rule only for sidecars and gateways, in a policy whose selector matches just them"
	}
	return "remove the rule here"
}
