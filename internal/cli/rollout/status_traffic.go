package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const (
	dataplaneModeLabel = "istio.io/dataplane-mode"
	// redirectionAnnotation is the annotation that istio-cni adds to the pods
	// that it enrolls in the ambient mesh.
	redirectionAnnotation   = "ambient.istio.io/redirection"
	sidecarStatusAnnotation = "sidecar.istio.io/status"
	waypointBoundCondition  = "istio.io/WaypointBound"
)

// checkTrafficUsesWaypoint checks that traffic is directed to the waypoint, and
// returns the names of the Services that use it.
func (r *StatusReport) checkTrafficUsesWaypoint(f *NamespaceSnapshot) (names []string) {
	here := waypointRef{r.Namespace, r.Gateway}
	handles := cmp.Or(f.findGateway(r.Gateway).Metadata.Labels[waypointForLabel], "service")
	before := len(r.Checks)
	var services, pods []*kubeObject
	for _, o := range slices.Concat(f.Services, f.serviceAndWorkloadEntries) {
		_, labeled := waypointFromLabels(&o, useWaypointLabel, waypointNamespaceLabel)
		switch {
		case o.Kind == "WorkloadEntry":
			if f.effectiveWaypointOfObject(&o) == here && (handles == "workload" || handles == "all") {
				r.addPassedCheck("binding", describeObject(&o)+" uses the waypoint")
			}
		case o.isGatewayService(), o.Spec.Type == "ExternalName": // Istio binds neither.
		case !labeled && handles == "workload":
			// The namespace's label is meant for its pods.
		case r.checkWaypointBinding(f, &o, f.effectiveWaypointOfObject(&o)) && o.Kind == "Service":
			services, names = append(services, &o), append(names, o.Metadata.Name)
		}
	}
	for i := range f.waypointUsersInOtherNamespaces {
		o := &f.waypointUsersInOtherNamespaces[i]
		if primaryWaypoint, _ := waypointFromLabels(o, useWaypointLabel,
			waypointNamespaceLabel); o.Kind != "Namespace" {
			r.checkWaypointBinding(f, o, primaryWaypoint)
		} else if primaryWaypoint == here {
			r.addPassedCheck("binding", "namespace "+o.Metadata.Name+" is labeled to use the waypoint")
		}
	}
	var clients []*kubeObject
	direct := 0
	for i := range f.Pods {
		p := &f.Pods[i]
		if p.Metadata.Labels[gatewayNameLabel] != "" || p.Status.Phase != "Running" ||
			p.Metadata.DeletionTimestamp != "" {
			continue
		}
		switch {
		case f.effectiveWaypointOfObject(p) == here && (handles == "workload" || handles == "all"):
			pods, direct = append(pods, p), direct+1
		case slices.ContainsFunc(services, func(s *kubeObject) bool { return s.selectsPod(p) }):
			pods = append(pods, p)
		default:
			clients = append(clients, p)
		}
	}
	label := useWaypointLabel + "=" + r.Gateway
	switch {
	case direct > 0:
		r.addPassedCheck("binding", fmt.Sprintf("pods that use the waypoint for traffic to their IPs: %d", direct))
	case len(r.Checks) > before:
	case f.namespaceWaypoint() == here:
		r.addCheck("binding", Warning, "the namespace is labeled to use the waypoint, but nothing in it does",
			"Deploy a Service, or remove the "+useWaypointLabel+" labels that override the namespace's.")
	default:
		r.addCheck("binding", Failed, "no Service or pod uses the waypoint",
			"Add the label "+label+" to the namespace, a Service or a pod.")
	}
	r.checkAmbientEnrollment(f, pods, clients)
	return names
}

// checkWaypointBinding adds a check to the status report r: whether istiod has
// bound the Service or ServiceEntry o to the waypoint that r describes.
//
// It returns false, and adds no check, if o is not labeled to use that waypoint
// as either its primary or its canary. The argument primaryWaypoint is the
// primary waypoint of o.
func (r *StatusReport) checkWaypointBinding(f *NamespaceSnapshot, o *kubeObject, primaryWaypoint waypointRef) bool {
	here, name := waypointRef{r.Namespace, r.Gateway}, describeObject(o)
	if o.namespace() != r.Namespace {
		name += " in namespace " + o.namespace()
	}
	const hint = "Check the " + useWaypointLabel + " label, and the Gateway's " + waypointForLabel +
		" label and allowedRoutes."
	claim, c := name+" uses the waypoint", o.findCondition(waypointBoundCondition)
	rejected := c != nil && c.Status == "True" && !strings.Contains(c.Message+".", "waypoint "+here.String()+".")
	if primaryWaypoint != here {
		if canary, _ := waypointFromLabels(o, canaryLabel, canaryNamespaceLabel); canary != here {
			return false
		}
		claim = fmt.Sprintf("%s sends %s%% of its connections to the waypoint", name,
			cmp.Or(o.Metadata.Annotations[canaryWeightAnnotation], "0"))
		rejected = c != nil && strings.Contains(c.Message, canaryRejectedMessage)
		// istiod's conditions do not mention a canary that it accepts or ignores.
		needs := fmt.Sprintf("A canary requires Istio 1.%d or later.", firstCanaryRelease)
		switch {
		case rejected:
		case f.istio.OlderThan(firstCanaryRelease):
			r.addCheck("binding", Failed, claim+": no (istiod "+f.istio.Version+" ignores the canary label)", needs)
			return true
		case f.istio.VersionErr != nil && c != nil && c.Status == "True":
			r.addCheck("binding", Warning, claim+": not checked ("+oneLine(f.istio.VersionErr)+")", needs)
			return true
		}
	}
	if rejected {
		r.addCheck("binding", Failed, claim+": no ("+c.Message+")", hint)
	} else {
		r.checkCondition("binding", o, waypointBoundCondition, claim, hint)
	}
	return true
}

// isInAmbientMesh reports whether ztunnel handles the traffic of pod p. It
// checks the labels as well as the annotation, because the annotation is not
// removed if istio-cni is not running.
func (f *NamespaceSnapshot) isInAmbientMesh(p *kubeObject) bool {
	mode := cmp.Or(p.Metadata.Labels[dataplaneModeLabel], f.Namespace.Metadata.Labels[dataplaneModeLabel])
	return mode == "ambient" && p.Metadata.Annotations[redirectionAnnotation] == "enabled"
}

// checkAmbientEnrollment checks that the pods behind the waypoint, and the
// namespace's other pods, are in the ambient mesh. Only ztunnel sends traffic
// to a waypoint.
func (r *StatusReport) checkAmbientEnrollment(f *NamespaceSnapshot, backends, clients []*kubeObject) {
	hint := "Check the pods' " + dataplaneModeLabel + " label, and that istio-cni and ztunnel run on their nodes."
	if f.Namespace.Metadata.Labels[dataplaneModeLabel] != "ambient" {
		hint = "Enroll the namespace: kubectl label namespace " + r.Namespace + " --overwrite " +
			dataplaneModeLabel + "=ambient"
	}
	var outside, bypassing []string
	for _, p := range backends {
		switch {
		case f.isInAmbientMesh(p):
		case p.Metadata.Annotations[sidecarStatusAnnotation] != "":
			// A sidecar pod is in the mesh, but its own requests bypass
			// waypoints.
			bypassing = append(bypassing, p.Metadata.Name)
		default:
			outside = append(outside, p.Metadata.Name)
		}
	}
	if len(outside) > 0 {
		r.addCheck("enrollment", Failed,
			"pods behind the waypoint are not in the ambient mesh, so requests can bypass "+
				"its policies: "+abbreviateNames(outside), hint)
	} else if n := len(backends) - len(bypassing); n > 0 {
		r.addPassedCheck("enrollment",
			fmt.Sprintf("pods behind the waypoint in the ambient mesh: %d of %d", n, len(backends)))
	}
	for _, p := range clients {
		if !f.isInAmbientMesh(p) {
			bypassing = append(bypassing, p.Metadata.Name)
		}
	}
	if len(bypassing) > 0 {
		r.addCheck("enrollment", Warning, "requests from pods outside the ambient mesh bypass the waypoint: "+
			abbreviateNames(bypassing), hint)
	}
}

// abbreviateNames joins the first five names and appends the number of
// remaining ones.
func abbreviateNames(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
