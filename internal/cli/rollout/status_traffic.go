package rollout

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const (
	dataplaneMode = "istio.io/dataplane-mode"
	// redirection is the annotation that istio-cni adds to the pods it enrolls.
	redirection   = "ambient.istio.io/redirection"
	sidecarStatus = "sidecar.istio.io/status"
	waypointBound = "istio.io/WaypointBound"
)

// checkTraffic checks that traffic is directed to the waypoint, and returns the
// names of the Services that use it.
func (r *Report) checkTraffic(f *Found) (names []string) {
	here := place{r.Namespace, r.Gateway}
	handles := cmp.Or(f.gateway(r.Gateway).Metadata.Labels[waypointFor], "service")
	before := len(r.Checks)
	var services, pods []*object
	for _, o := range slices.Concat(f.Services, f.entries) {
		_, labeled := led(&o, useWaypoint, useNamespace)
		switch {
		case o.Kind == "WorkloadEntry":
			if f.waypointOf(&o) == here && (handles == "workload" || handles == "all") {
				r.pass("binding", show(&o)+" uses the waypoint")
			}
		case o.isGatewayService(), o.Spec.Type == "ExternalName": // Istio binds neither.
		case !labeled && handles == "workload": // The namespace's label is meant for its pods.
		case r.checkBinding(&o, f.waypointOf(&o)) && o.Kind == "Service":
			services, names = append(services, &o), append(names, o.Metadata.Name)
		}
	}
	for i := range f.elsewhere {
		o := &f.elsewhere[i]
		if own, _ := led(o, useWaypoint, useNamespace); o.Kind != "Namespace" {
			r.checkBinding(o, own)
		} else if own == here {
			r.pass("binding", "namespace "+o.Metadata.Name+" is labeled to use the waypoint")
		}
	}
	var clients []*object
	direct := 0
	for i := range f.Pods {
		p := &f.Pods[i]
		if p.Metadata.Labels[gatewayName] != "" || p.Status.Phase != "Running" || p.Metadata.DeletionTimestamp != "" {
			continue
		}
		switch {
		case f.waypointOf(p) == here && (handles == "workload" || handles == "all"):
			pods, direct = append(pods, p), direct+1
		case slices.ContainsFunc(services, func(s *object) bool { return s.selects(p) }):
			pods = append(pods, p)
		default:
			clients = append(clients, p)
		}
	}
	label := useWaypoint + "=" + r.Gateway
	switch {
	case direct > 0:
		r.pass("binding", fmt.Sprintf("pods that use the waypoint for traffic to their IPs: %d", direct))
	case len(r.Checks) > before:
	case f.inherited() == here:
		r.add("binding", Warning, "the namespace is labeled to use the waypoint, but nothing in it does",
			"Deploy a Service, or remove the "+useWaypoint+" labels that override the namespace's.")
	default:
		r.add("binding", Failed, "no Service or pod uses the waypoint",
			"Add the label "+label+" to the namespace, a Service or a pod.")
	}
	r.checkEnrollment(f, pods, clients)
	return names
}

// checkBinding checks a Service or ServiceEntry whose primary waypoint is own.
// It reports whether the object is labeled to use the waypoint.
func (r *Report) checkBinding(o *object, own place) bool {
	here, name := place{r.Namespace, r.Gateway}, show(o)
	if o.in() != r.Namespace {
		name += " in namespace " + o.in()
	}
	const hint = "Check the " + useWaypoint + " label, and the Gateway's " + waypointFor + " label and allowedRoutes."
	claim, c := name+" uses the waypoint", o.condition(waypointBound)
	rejected := c != nil && c.Status == "True" && !strings.Contains(c.Message+".", "waypoint "+here.String()+".")
	if own != here {
		if canary, _ := led(o, useCanary, canaryNamespace); canary != here {
			return false
		}
		claim = fmt.Sprintf("%s sends %s%% of its connections to the waypoint", name,
			cmp.Or(o.Metadata.Annotations[canaryWeight], "0"))
		rejected = c != nil && strings.Contains(c.Message, canaryRefused)
	}
	if rejected {
		r.add("binding", Failed, claim+": no ("+c.Message+")", hint)
	} else {
		r.checkCondition("binding", o, waypointBound, claim, hint)
	}
	return true
}

// enrolled reports whether ztunnel handles a pod's traffic. The labels are
// checked too, because the annotation stays if istio-cni is not running.
func (f *Found) enrolled(p *object) bool {
	mode := cmp.Or(p.Metadata.Labels[dataplaneMode], f.Namespace.Metadata.Labels[dataplaneMode])
	return mode == "ambient" && p.Metadata.Annotations[redirection] == "enabled"
}

// checkEnrollment checks that the pods behind the waypoint, and the namespace's
// other pods, are in the ambient mesh. Only ztunnel sends traffic to a waypoint.
func (r *Report) checkEnrollment(f *Found, backends, clients []*object) {
	hint := "Check the pods' " + dataplaneMode + " label, and that istio-cni and ztunnel run on their nodes."
	if f.Namespace.Metadata.Labels[dataplaneMode] != "ambient" {
		hint = "Enroll the namespace: kubectl label namespace " + r.Namespace + " --overwrite " +
			dataplaneMode + "=ambient"
	}
	var outside, bypassing []string
	for _, p := range backends {
		switch {
		case f.enrolled(p):
		case p.Metadata.Annotations[sidecarStatus] != "": // It is in the mesh, but not as a client of waypoints.
			bypassing = append(bypassing, p.Metadata.Name)
		default:
			outside = append(outside, p.Metadata.Name)
		}
	}
	if len(outside) > 0 {
		r.add("enrollment", Failed, "pods behind the waypoint are not in the ambient mesh, so requests can bypass "+
			"its policies: "+abbreviate(outside), hint)
	} else if n := len(backends) - len(bypassing); n > 0 {
		r.pass("enrollment", fmt.Sprintf("pods behind the waypoint in the ambient mesh: %d of %d", n, len(backends)))
	}
	for _, p := range clients {
		if !f.enrolled(p) {
			bypassing = append(bypassing, p.Metadata.Name)
		}
	}
	if len(bypassing) > 0 {
		r.add("enrollment", Warning, "requests from pods outside the ambient mesh bypass the waypoint: "+
			abbreviate(bypassing), hint)
	}
}

// abbreviate joins the first few names and counts the rest.
func abbreviate(names []string) string {
	const shown = 5
	if len(names) > shown {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}
