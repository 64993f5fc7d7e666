package rollout

import (
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// This file finds the backends that istiod fails to send to a canary waypoint.
//
// When only a Service's canary label changes, istiod sends the canary that Service
// and its routes, but not the routes' other backends. Requests to them get 500,
// with Envoy too, until the waypoint gets its whole configuration again. A new pod
// does, so the handover restarts the waypoint while its weight is still 0.

// backendsLeftBehind returns the Services among moved that start to use the
// waypoint w, and have a route to a backend that does not use it. Each has the
// reason for the restart, which names one such route.
func (sn *Snapshot) backendsLeftBehind(moved []*kubeObject, w waypointRef) map[*kubeObject]string {
	if sn.istio.OlderThan(firstCanaryRelease) {
		return nil
	}
	today := sn.objects()
	usesWaypoint := func(key string) bool { return slices.Contains(sn.waypointsOf(today, key), w) }
	isMoved := map[string]bool{}
	for _, s := range moved {
		isMoved[s.key()] = true
	}
	reasons := map[*kubeObject]string{}
	for _, s := range moved {
		if usesWaypoint(s.key()) {
			continue
		}
		for _, route := range sn.rulesFor(s.destination()) {
			for _, backend := range route.backends() {
				key := objectKey(backend.Kind, backend.Namespace, backend.Name)
				if !isMoved[key] && !usesWaypoint(key) {
					reasons[s] = fmt.Sprintf("istiod would otherwise not send it %s, a backend of %s", backend, describeObject(&route))
				}
			}
		}
	}
	return reasons
}

// restartSteps returns the steps that replace the pods of the waypoint w.
func (sn *Snapshot) restartSteps(w waypointRef, reason string) []KubectlStep {
	deployment := "deployment/" + sn.deploymentName(w)
	step := KubectlStep{
		Args:    []string{"rollout", "restart", "-n", w.namespace, deployment},
		restart: &restart{waypoint: w, reason: reason},
	}
	wait := sn.waitImageStep(w, nil)
	wait.Args[slices.Index(wait.Args, "deployment/"+w.name)] = deployment
	return []KubectlStep{step, wait}
}

// deploymentName returns the name of the Deployment of the waypoint w. That is the
// Gateway's name, unless a user has deployed the waypoint under another.
func (sn *Snapshot) deploymentName(w waypointRef) string {
	isManual := slices.ContainsFunc(sn.gateways, func(g kubeObject) bool {
		return g.Metadata.Name == w.name && g.isManualGateway()
	})
	if !isManual {
		return w.name
	}
	controllers, _ := sn.readControllers() // if they cannot be read, the restart reports that
	for i := range controllers {
		if o := &controllers[i]; o.Kind == "Deployment" && o.Metadata.Labels[gatewayNameLabel] == w.name {
			return o.Metadata.Name
		}
	}
	return w.name
}

// backends returns where the Gateway API route or VirtualService o sends or
// mirrors traffic.
func (o *kubeObject) backends() (all []istio.Object) {
	if o.Kind == "VirtualService" {
		return o.virtualServiceBackends()
	}
	for _, rule := range listAt(o.spec, "rules") {
		refs := listAt(rule, "backendRefs")
		for _, owner := range slices.Concat([]any{rule}, refs) {
			for _, filter := range listAt(owner, "filters") {
				if mirror := lookupPath(filter, "requestMirror", "backendRef"); mirror != nil {
					all = append(all, o.referent(mirror, "Service"))
				}
			}
		}
		for _, ref := range refs {
			all = append(all, o.referent(ref, "Service"))
		}
	}
	return all
}

// virtualServiceBackends is [kubeObject.backends] for a VirtualService. A delegate
// stands for its own backends, because it may be in a namespace that was not read.
func (o *kubeObject) virtualServiceBackends() (all []istio.Object) {
	for _, rule := range slices.Concat(listAt(o.spec, "http"), listAt(o.spec, "tcp"), listAt(o.spec, "tls")) {
		if isOnlyForGateways(rule) {
			continue
		}
		if delegate := lookupPath(rule, "delegate"); delegate != nil {
			all = append(all, o.referent(delegate, "VirtualService"))
		}
		hosts := []string{stringAt(rule, "mirror", "host")}
		for _, route := range slices.Concat(listAt(rule, "mirrors"), listAt(rule, "route")) {
			hosts = append(hosts, stringAt(route, "destination", "host"))
		}
		for _, host := range hosts {
			if host == "" {
				continue
			}
			backend, isService := o.serviceNamed(host)
			if !isService {
				backend = istio.Object{Kind: "Hostname", Namespace: o.namespace(), Name: host}
			}
			all = append(all, backend)
		}
	}
	return all
}

// isOnlyForGateways reports whether each match of a VirtualService's rule is limited to
// named gateways, so that no waypoint gets the rule.
func isOnlyForGateways(rule any) bool {
	matches := listAt(rule, "match")
	return len(matches) > 0 && !slices.ContainsFunc(matches, func(match any) bool {
		gateways := listAt(match, "gateways")
		return len(gateways) == 0 || slices.Contains(gateways, any("mesh"))
	})
}
