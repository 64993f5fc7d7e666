package rollout

import (
	"maps"
	"slices"
	"strings"
)

// This file edits a copy of the cluster, to predict the effects of a command.

// gatewayTarget returns the entry of targetRefs for the named Gateway.
func gatewayTarget(name string) targetRef {
	return targetRef{Group: "gateway.networking.k8s.io", Kind: "Gateway", Name: name}
}

// objectsAfter returns the objects of sn as steps would leave them.
func (sn *Snapshot) objectsAfter(steps []KubectlStep) objectSet {
	s := sn.objects()
	for i := range steps {
		s.apply(&steps[i])
	}
	return s
}

// useWaypoint sends the traffic of the Service or pod o to the waypoint w.
func (s objectSet) useWaypoint(o *kubeObject, w waypointRef) {
	s.apply(new(labelStep(o, jsonObject{useWaypointLabel: w.name})))
	if g := s.object(w.key()); o.Kind == "Pod" && !g.takes("workload") {
		s.apply(new(labelStep(g, jsonObject{waypointForLabel: "all"})))
	}
}

// pinWaypoint makes w, which may be in another namespace, the only waypoint that
// the labels of the Service or pod o name.
func (s objectSet) pinWaypoint(o *kubeObject, w waypointRef) {
	step := labelStep(o, jsonObject{
		useWaypointLabel:       w.name,
		waypointNamespaceLabel: w.namespace,
		canaryLabel:            nil,
	})
	s.apply(&step)
}

// withoutWaypoints returns a copy of s in which nothing uses a waypoint.
func (s objectSet) withoutWaypoints() objectSet {
	out := maps.Clone(s)
	for key, object := range s {
		switch object["kind"] {
		case "Namespace", "Service", "ServiceEntry", "Pod":
			out[key] = mergePatch(object, jsonObject{"metadata": jsonObject{"labels": jsonObject{useWaypointLabel: nil}}})
		}
	}
	return out
}

// withHTTPPorts returns a copy of s in which every port is declared as HTTP.
func (s objectSet) withHTTPPorts() objectSet {
	out := maps.Clone(s)
	for key, o := range s {
		field := "appProtocol"
		if o["kind"] == "ServiceEntry" {
			field = "protocol"
		} else if o["kind"] != "Service" {
			continue
		}
		var ports []any
		for _, port := range listAt(o, "spec", "ports") {
			ports = append(ports, mergePatch(objectAt(port), jsonObject{field: "HTTP"}))
		}
		if len(ports) > 0 {
			out[key] = mergePatch(o, jsonObject{"spec": jsonObject{"ports": ports}})
		}
	}
	return out
}

// addWaypoint adds a Gateway that handles all traffic of all namespaces.
func (s objectSet) addWaypoint(w waypointRef) {
	listener := jsonObject{
		"name":          "mesh",
		"port":          hbonePort,
		"protocol":      "HBONE",
		"allowedRoutes": jsonObject{"namespaces": jsonObject{"from": "All"}},
	}
	s[w.key()] = jsonObject{
		"apiVersion": "gateway.networking.k8s.io/v1",
		"kind":       "Gateway",
		"metadata":   jsonObject{"name": w.name, "namespace": w.namespace, "labels": jsonObject{waypointForLabel: "all"}},
		"spec":       jsonObject{"gatewayClassName": waypointClass, "listeners": []any{listener}},
	}
}

// addPolicy adds an AuthorizationPolicy for the waypoint w to s.
func (s objectSet) addPolicy(w waypointRef, spec jsonObject) {
	spec["targetRefs"] = []targetRef{gatewayTarget(w.name)}
	s.putPolicy(w.namespace, "gowaypoint-status."+w.name, spec)
}

// putPolicy adds an AuthorizationPolicy to s, or replaces it.
func (s objectSet) putPolicy(namespace, name string, spec jsonObject) {
	s[objectKey("AuthorizationPolicy", namespace, name)] = jsonObject{
		"apiVersion": "security.istio.io/v1",
		"kind":       "AuthorizationPolicy",
		"metadata":   jsonObject{"name": name, "namespace": namespace},
		"spec":       spec,
	}
}

// setTargets replaces the targets of the policy or extension p. It removes p if
// there are none, because p would then apply to its whole namespace.
func (s objectSet) setTargets(p *kubeObject, targets []targetRef) {
	if len(targets) == 0 {
		delete(s, p.key())
		return
	}
	s[p.key()] = mergePatch(p.decode(), jsonObject{"spec": jsonObject{"targetRef": nil, "targetRefs": targets}})
}

// removeBypassProtection removes the rules with which pods can admit only a
// waypoint: their ALLOW policies, and the DENY rules that have an exception. A DENY
// rule without one stays, because it names the requests that it is meant to deny.
func (s objectSet) removeBypassProtection() {
	for key, o := range s {
		if o["kind"] != "AuthorizationPolicy" || len(s.object(key).targetRefs()) > 0 {
			continue
		}
		rules := slices.DeleteFunc(slices.Clone(listAt(o, "spec", "rules")), excludesClients)
		if stringAt(o, "spec", "action") != "DENY" || len(rules) == 0 {
			delete(s, key)
			continue
		}
		s[key] = mergePatch(s.object(key).decode(), jsonObject{"spec": jsonObject{"rules": rules}})
	}
}

// excludesClients reports whether a policy rule has a negative field about the
// client, such as notPrincipals.
func excludesClients(rule any) bool {
	for _, from := range listAt(rule, "from") {
		for field := range objectAt(from, "source") {
			if strings.HasPrefix(field, "not") {
				return true
			}
		}
	}
	return slices.ContainsFunc(listAt(rule, "when"), func(condition any) bool {
		return strings.HasPrefix(stringAt(condition, "key"), "source.") && len(listAt(condition, "notValues")) > 0
	})
}
