package rollout

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/gowaypoint/gowaypoint/extend/program/internal/kubectl"
)

// Fact is one thing that has to be so for traffic to go through a waypoint.
type Fact struct {
	Good bool
	Text string
}

// Status says whether traffic goes through a waypoint: programmed by istiod, ready, bound, seen, and under which policies.
func Status(ctx context.Context, k kubectl.Command, namespace, waypoint string) ([]Fact, error) {
	var g object
	if err := k.Get(ctx, &g, "gateway.gateway.networking.k8s.io", waypoint, "-n", namespace); err != nil {
		return nil, err
	}
	found, err := Find(ctx, k, namespace)
	if err != nil {
		return nil, err
	}
	here := place{namespace, waypoint}
	image := g.Metadata.Annotations[proxyImage]
	if image == "" {
		image = "Istio's default (Envoy)"
	}
	facts := []Fact{{true, "image: " + image}, about(&g, "Programmed", "the Gateway is programmed by istiod")}
	ready := 0
	for i := range found.Pods {
		p := &found.Pods[i]
		if p.Metadata.Labels[gatewayName] == waypoint && about(p, "Ready", "").Good {
			ready++
		}
	}
	facts = append(facts, Fact{ready > 0, fmt.Sprintf("ready pods: %d", ready)})

	var names []string
	for i := range found.Services {
		s := &found.Services[i]
		canary, _ := led(s, useCanary, canaryNamespace)
		switch here {
		case found.waypointOf(s):
			facts = append(facts, about(s, "istio.io/WaypointBound", "Service "+s.Metadata.Name+" uses the waypoint"))
		case canary:
			fact := about(s, "istio.io/WaypointBound", fmt.Sprintf("Service %s sends %s%% of its connections to the "+
				"waypoint", s.Metadata.Name, s.Metadata.Annotations[canaryWeight]))
			if c := s.condition("istio.io/WaypointBound"); c != nil && strings.Contains(c.Message, canaryRefused) {
				fact.Good, fact.Text = false, fact.Text+": no, "+c.Message
			}
			facts = append(facts, fact)
		default:
			continue
		}
		names = append(names, s.Metadata.Name)
	}
	if len(names) == 0 {
		facts = append(facts, Fact{false, "no Service in the namespace uses the waypoint: none has the label " + useWaypoint + "=" + waypoint})
	}
	if ready > 0 {
		facts = append(facts, requests(ctx, k, namespace, waypoint))
	}
	return append(facts, found.inForce(waypoint, names)...), nil
}

// about says what a condition of an object says.
func about(o *object, kind, text string) Fact {
	if c := o.condition(kind); c != nil {
		if c.Status != "True" {
			text += fmt.Sprintf(": no (%s: %s)", c.Reason, c.Message)
		}
		return Fact{c.Status == "True", text}
	}
	return Fact{false, text + ": not confirmed by istiod"}
}

var requestsTotal = regexp.MustCompile(`(?m)^istio_requests_total\{.*\} (\S+)$`)

// requests counts what the waypoint's pods have answered.
func requests(ctx context.Context, k kubectl.Command, namespace, waypoint string) Fact {
	b, err := k.Run(ctx, "", "exec", "-n", namespace, "deployment/"+waypoint, "--", "pilot-agent", "request", "GET", "stats/prometheus")
	if err != nil {
		return Fact{false, "cannot read the waypoint's metrics: " + err.Error()}
	}
	n := 0.0
	for _, m := range requestsTotal.FindAllStringSubmatch(string(b), -1) {
		if v, err := strconv.ParseFloat(m[1], 64); err == nil { // else it is no number of ours
			n += v
		}
	}
	return Fact{n > 0, fmt.Sprintf("requests handled by one waypoint pod: %.0f", n)}
}

// inForce are the policies and extensions that name the waypoint or a Service behind it.
func (f *Found) inForce(waypoint string, services []string) []Fact {
	var facts []Fact
	for _, p := range slices.Concat(f.policies, f.extensions) {
		for _, r := range p.targets() {
			target := strings.ToLower(r.Kind) + " " + r.Name
			switch {
			case target != "gateway "+waypoint && (r.Kind != "Service" || !slices.Contains(services, r.Name)):
			case p.Kind == "AuthorizationPolicy": // the only kind about which istiod says whether it holds
				facts = append(facts, about(&p, "WaypointAccepted", "policy "+p.Metadata.Name+" applies to "+target))
			default:
				facts = append(facts, Fact{true, p.Kind + " " + p.Metadata.Name + " targets " + target})
			}
		}
	}
	return facts
}
