package rollout

import (
	"context"
	"fmt"
	"slices"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
)

// Delete takes a waypoint away: first every label that leads to it, wherever it is, so that no request is lost, and then the Gateway. A Service that named
// another one before names it again. Policies and extensions go on naming the Gateway, which does no harm: without any name they would hold for the whole namespace.
func Delete(ctx context.Context, k kubectl.Command, f *Found, waypoint string) (steps []Step, notes []string, err error) {
	f.readOthers(ctx, k, waypoint)
	return f.remove(waypoint)
}

func (f *Found) remove(waypoint string) (steps []Step, notes []string, err error) {
	gone := place{f.name(), waypoint}
	var waits []Step
	var checks []Step
	var h handover
	services := slices.Clone(f.Services)
	for i := range services {
		s := &f.Services[i]
		// If the remaining waypoint does not exist, Lost reports the consequences.
		rest := f.restOf(s, gone)
		if returnsTraffic(s, gone, 0) && rest.namespace == f.name() && f.gateway(rest.name) != nil &&
			!slices.ContainsFunc(checks, func(c Step) bool { return c.ready.waypoint == rest }) {
			checks = append(checks, f.awaitFallback(rest))
		}
		handedOver, err := h.add(f, s, gone, 0)
		if err != nil {
			return nil, nil, err
		}
		services[i] = *handedOver
	}
	// The namespace's label comes last of all: whoever named none itself goes by it.
	for _, list := range [][]object{services, f.entries, f.elsewhere, {f.Namespace}} {
		for i := range list {
			o := &list[i]
			relabelled, rest := f.without(o, gone)
			steps = append(steps, relabelled...)
			if len(relabelled) > 0 && (o.Kind == "Service" || o.Kind == "ServiceEntry") {
				waits = append(waits, bound(o, gone, true))
			}
			if rest != (place{}) && len(relabelled) > 0 {
				steps = slices.Insert(steps, 0, programmed(rest))
			}
		}
	}
	if f.inherited() == gone {
		for i := range f.Services {
			if _, named := led(&f.Services[i], useWaypoint, useNamespace); !named {
				waits = append(waits, bound(&f.Services[i], gone, true))
			}
		}
	}
	var pods []*object
	for i := range f.Pods {
		if own, _ := led(&f.Pods[i], useWaypoint, useNamespace); own == gone {
			pods = append(pods, &f.Pods[i])
		}
	}
	labelled, notes, err := f.labelPods(pods, "")
	if err != nil {
		return nil, nil, err
	}
	steps = slices.Concat(checks, h.steps(), steps, labelled, waits)
	g := f.gateway(waypoint)
	switch {
	case g == nil && len(steps) == 0:
		return nil, nil, fmt.Errorf("waypoint %s not found in namespace %s%s", waypoint, f.name(), others(f.waypoints()))
	case g == nil:
		notes = append(notes, "Gateway "+waypoint+" does not exist, but labels still refer to it")
	case g.Spec.GatewayClassName != waypointClass:
		return nil, nil, fmt.Errorf("Gateway %s is not a waypoint: its class is %s", waypoint, g.Spec.GatewayClassName) //nolint:staticcheck // a kind's name
	default:
		steps = append(steps, Step{
			Args:   []string{"delete", "gateway.gateway.networking.k8s.io", waypoint, "-n", f.name()},
			change: &change{kind: "Gateway", namespace: f.name(), name: waypoint},
		})
	}
	for _, p := range f.extensions {
		if refs := p.targets(); len(refs) == 1 && p.names(waypoint) {
			notes = append(notes, fmt.Sprintf("%s %s targets only Gateway %s and will have no effect once the "+
				"Gateway is deleted", p.Kind, p.Metadata.Name, waypoint))
		}
	}
	if len(f.unseen) > 0 && g != nil {
		notes = append(notes, "cannot check other namespaces for mesh-wide policies or for labels that refer to this "+
			"waypoint: "+f.unseen[0])
	}
	return steps, notes, nil
}

// without takes those labels away from an object that lead to a waypoint. rest is where it then goes by a label of its own.
func (f *Found) without(o *object, gone place) (steps []Step, rest place) {
	labels, annotations := fields{}, fields{}
	if own, _ := led(o, useWaypoint, useNamespace); own == gone {
		labels[useWaypoint] = back(o)
		if _, there := o.Metadata.Labels[useNamespace]; there {
			labels[useNamespace] = nil // it belongs to the other
		}
		if old, kept := o.Metadata.Annotations[before]; kept {
			annotations[before] = nil
			if old != "none" {
				rest = place{o.in(), old}
			}
		}
	}
	if canary, _ := led(o, useCanary, canaryNamespace); canary == gone {
		labels[useCanary] = nil
		for name, where := range map[string]fields{canaryNamespace: labels} {
			if _, there := o.Metadata.Labels[name]; there {
				where[name] = nil
			}
		}
		if _, there := o.Metadata.Annotations[canaryWeight]; there {
			annotations[canaryWeight] = nil
		}
	}
	if len(labels) > 0 {
		steps = append(steps, relabel(o, labels))
	}
	if len(annotations) > 0 {
		steps = append(steps, annotate(o, annotations))
	}
	return steps, rest
}
