package manifests

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
)

// recordPolicyTargets records the Gateways and Services that d targets, if d is
// a policy or an extension.
func (r *meshReader) recordPolicyTargets(d *manifestDocument) {
	if !looksLikePolicy(d.UndecodedResource) {
		return
	}
	spec := &decodePartialObject(d.UndecodedResource).Spec
	for _, ref := range append(spec.TargetRefs, spec.TargetRef) {
		w := (Waypoint{d.Namespace, ref.Name})
		switch {
		case ref.Kind == "Service":
			r.policyTargetServices[serviceKey(d.Namespace, ref.Name)] = true
		case ref.Kind == "Gateway" && !slices.Contains(r.targetedGateways, w):
			r.targetedGateways = append(r.targetedGateways, w)
		}
	}
}

// labeledWaypoint returns the waypoint that the labels of s or of its Namespace
// select. The name is empty if there is none, and optOut is true if a label
// says so. The labels of a built-in Namespace are ignored.
func (r *meshReader) labeledWaypoint(s serviceWithSourceManifest) (w Waypoint, optOut bool) {
	own, inherited := s.sourceManifest.Labels, r.labelsByNamespace[s.Namespace]
	if r.builtInNamespaces[s.Namespace] {
		inherited = nil
	}
	w.Namespace, w.Name = mesh.Waypoint(s.Namespace, own, inherited)
	return w, w.Name == "" && cmp.Or(own[mesh.LabelUseWaypoint], inherited[mesh.LabelUseWaypoint]) != ""
}

// findAlternativeWaypoint guesses whether the unlabeled Service s is meant to
// use a waypoint other than the one that the demo runs. A candidate is any
// other waypoint that a policy or an extension targets, preferably in the
// Service's namespace. It returns the candidate, or false if there is none.
func (r *meshReader) findAlternativeWaypoint(s serviceWithSourceManifest) (Waypoint, bool) {
	var elsewhere Waypoint
	for _, w := range r.targetedGateways {
		if forServices, defined := r.servesServices[w]; w == r.mesh.Waypoint || (defined && !forServices) {
			continue
		}
		if w.Namespace == s.Namespace {
			return w, true
		}
		elsewhere = cmp.Or(elsewhere, w)
	}
	// A user's Service without a waypoint in its namespace could use any.
	hasOwn := s.BuiltIn || s.Namespace == r.mesh.Waypoint.Namespace || r.waypointNamespaces[s.Namespace]
	return elsewhere, elsewhere.Name != "" && !hasOwn
}

// enrollServices decides which Services the demo routes through its waypoint,
// and stores them in r.mesh.Services. The demo runs only one waypoint. It
// excludes a Service that belongs to another waypoint if calling it could
// bypass that waypoint's policies.
func (r *meshReader) enrollServices() error {
	// Manifests often leave the label to "istioctl waypoint apply
	// --enroll-namespace".
	enrollAll := r.builtIn || !slices.ContainsFunc(r.services, func(s serviceWithSourceManifest) bool {
		w, _ := r.labeledWaypoint(s)
		return w.Name != ""
	})
	if enrollAll && !r.builtIn {
		r.warnings.add("Gateway "+r.mesh.Waypoint.String(),
			"no Service or Namespace has the label %s, so the demo uses this waypoint for all Services",
			mesh.LabelUseWaypoint)
	}
	var excluded []string
	exclude := func(s serviceWithSourceManifest, verb string, other Waypoint) {
		problem := fmt.Sprintf("cannot be called because it %s the waypoint %s, which the demo does not run",
			verb, other)
		r.warnf(s.sourceManifest, "%s", problem)
		excluded = append(excluded, s.sourceManifest.String()+" "+problem)
		forServices, defined := r.servesServices[other]
		if forServices || (!defined && r.mesh.assumedWaypoint) {
			r.otherWaypoints = cmp.Or(r.otherWaypoints, other)
		}
	}
	for _, s := range r.services {
		list := &r.mesh.ServicesWithoutWaypoint
		w, optOut := r.labeledWaypoint(s)
		switch {
		case w == r.mesh.Waypoint:
			list = &r.mesh.Services
			if !r.mesh.assumedWaypoint &&
				!r.allowedRoutes.Allows(w.Namespace, s.Namespace, r.labelsByNamespace[s.Namespace]) {
				r.warnf(s.sourceManifest, "in a cluster, it has no waypoint, because allowedRoutes of the Gateway %s does not include the namespace %s",
					w, s.Namespace)
			}
		case optOut, w.Name == "" && !enrollAll:
		case w.Name == "":
			if other, ok := r.findAlternativeWaypoint(s); ok {
				exclude(s, "could be meant for", other)
			} else {
				list = &r.mesh.Services
			}
		case !enrollAll, slices.Contains(r.targetedGateways, w),
			// ALLOW policies add up, so those of the demo's waypoint could
			// allow a request that the Service's own policies do not.
			slices.Contains(r.targetedGateways, r.mesh.Waypoint) &&
				r.policyTargetServices[serviceKey(s.Namespace, s.Name)]:
			exclude(s, "uses", w)
		default:
			list = &r.mesh.Services
			if !r.mesh.assumedWaypoint {
				r.warnf(s.sourceManifest, "in a cluster, it uses the waypoint %s instead of %s", w, r.mesh.Waypoint)
			}
		}
		*list = append(*list, s.Service)
	}
	if len(r.mesh.Services) > 0 {
		r.otherWaypoints = Waypoint{}
		return nil
	}
	problem := fmt.Sprintf("no Service uses the waypoint; label a Service or its Namespace with %s: %s",
		mesh.LabelUseWaypoint, r.mesh.Waypoint.Name)
	return errors.New(strings.Join(append(excluded, problem), "\n"))
}
