package rollout

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/policydiff"
	"github.com/gowaypoint/gowaypoint/authz/x/model/verdict"
	"github.com/gowaypoint/gowaypoint/internal/shared/findingid"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// This file decides whether a suspicious state harms a client. It compares the
// decisions in the cluster with those in an edited copy of it.

// model returns the model of s, with the report's waypoint for each Service
// that splits its traffic.
func (c *policyChecker) model(s objectSet) (*manifest.Set, error) {
	return c.cluster.model(s, c.report.waypoint(), thisSide)
}

// checkCanaries checks each Service that splits its traffic between the
// report's waypoint and another: its clients must not notice which one they get.
func (c *policyChecker) checkCanaries() {
	r, here := c.report, c.report.waypoint()
	for _, d := range c.destinations {
		other := waypointOf(c.otherSet, d)
		if other == here || other == noWaypoint {
			continue
		}
		split := fmt.Sprintf("%s splits its traffic between waypoints %s and %s", d, here, other)
		c.checkConfigured(d)
		n := c.cluster.in(other.namespace)
		if n == nil {
			r.addNotChecked("policy", split, errors.New("namespace "+other.namespace+" was not read"))
			continue
		}
		if err := n.readError(podKind, gatewayKind, policyKind); err != nil {
			r.addNotChecked("policy", split, err)
			continue
		}
		hasReadyPod := slices.ContainsFunc(n.Pods, func(p kubeObject) bool {
			return p.Metadata.Labels[gatewayNameLabel] == other.name && p.isReady()
		})
		if !hasReadyPod && !r.isPrediction {
			r.addCheck("binding", Failed, fmt.Sprintf("%s, but %s has no ready pod", split, other),
				fmt.Sprintf("Check it with: waypoint status -n %s %s", other.namespace, other.name))
		}
		change, err := policydiff.FindChange(c.set, c.otherSet, d, policydiff.AnyChange)
		if change == nil && err == nil {
			err = compareExtensions(c.set, c.otherSet, d)
		}
		switch {
		case err != nil:
			r.addNotChecked("policy", split+", which may decide differently", err)
		case change != nil:
			r.addCheck("policy", Failed, fmt.Sprintf("%s, which decide differently: %v is %s (%s) and %s (%s)", split,
				&change.ExampleRequest, change.Before.Decision, change.Before.DecidedBy, change.After.Decision,
				change.After.DecidedBy),
				"To deny such requests at both waypoints, add a DENY policy that targets the Service. "+
					"To allow them, name both Gateways in the policy that does, and admit both waypoints at the pods. "+findingid.AllowCaution)
			r.identifyLastCheck(failureID{problem: unevenCanary, object: d})
		default:
			r.addPassedCheck("policy", split+", whose policies decide alike")
		}
	}
}

// checkConfigured checks that each replica has a cluster for d. istiod may send
// none to a canary that a Namespace names, although ztunnel starts to use it.
func (c *policyChecker) checkConfigured(d istio.Object) {
	isHeadless := stringAt(c.objects[objectKey(d.Kind, d.Namespace, d.Name)], "spec", "clusterIP") == "None"
	if d.Kind != "Service" || isHeadless || len(c.set.Ports(d)) == 0 {
		return
	}
	isForService := func(cluster istioname.Cluster) bool { return c.cluster.hasHost(d, cluster.Host) }
	for _, p := range c.proxies {
		if p.clustersErr != nil {
			c.report.addNotChecked("binding", fmt.Sprintf("whether pod %s is configured for %s", p.pod, d), p.clustersErr)
		} else if !slices.ContainsFunc(p.serviceClusters(), isForService) {
			c.report.addCheck("binding", Failed, fmt.Sprintf("%s is not in the configuration of pod %s", d, p.pod),
				"If the canary is new, try again. Otherwise, restart the waypoint, or put the canary label on the Service instead of its Namespace.")
		}
	}
}

// serviceClusters returns the clusters with which the replica serves Services.
func (p *proxyStatus) serviceClusters() []istioname.Cluster {
	if p.parsedClusters != nil {
		return p.parsedClusters
	}
	// The dump has only names, so its structure does not matter.
	dump := json.NewDecoder(bytes.NewReader(p.clusters))
	for token, err := dump.Token(); err == nil; token, err = dump.Token() {
		name, _ := token.(string)
		if cluster, _ := istioname.ParseCluster(name); cluster.Direction == istioname.InboundVIP {
			p.parsedClusters = append(p.parsedClusters, cluster)
		}
	}
	return p.parsedClusters
}

// findEvasion describes a request that the edited state intended does not allow
// but the cluster does, or returns "" if there is none.
func (c *policyChecker) findEvasion(intended objectSet) (string, error) {
	set, err := c.model(intended)
	if err != nil {
		return "", err
	}
	var incomplete error
	for _, d := range policydiff.Destinations(c.set) {
		if !c.inScope(d.Namespace) || waypointOf(c.set, d) == noWaypoint {
			continue
		}
		change, err := policydiff.FindChange(set, c.set, d, policydiff.AllowsMore)
		if change != nil {
			return fmt.Sprintf("For example, %s allows %v.", d, &change.ExampleRequest), nil
		} else if err != nil {
			incomplete = err
		}
	}
	return "", incomplete
}

// evadesUnusedPolicy describes a request that the policy o, which targets an
// unused Gateway, would deny at the other waypoints of its namespace.
func (c *policyChecker) evadesUnusedPolicy(o *kubeObject) (string, error) {
	s := maps.Clone(c.objects)
	for _, name := range c.cluster.in(o.namespace()).waypointNames() {
		s.addPolicy(waypointRef{o.namespace(), name}, pick(o.decode()["spec"], "action", "provider", "rules"))
	}
	return c.findEvasion(s)
}

// checkHiddenClients reports whether a waypoint defeats p, whose enforcement is e.
// For a policy that is not in scope, such as a mesh-wide one, that is a warning.
func (c *policyChecker) checkHiddenClients(
	o *kubeObject, name string, p *istio.Policy, e istio.Enforcement, inScope bool,
) {
	hidden, err := verdict.FindHiddenClient(c.set, p, e, func(d istio.Object) bool { return c.inScope(d.Namespace) })
	if err != nil {
		c.report.addNotChecked("policy", "whether requests evade "+name, err)
	}
	if hidden == nil {
		return
	}
	result := Warning
	if inScope {
		result = Failed
	}
	c.report.addCheck("policy", result, name+": "+hidden.Text, hidden.Fix)
	c.report.identifyLastCheck(failureID{problem: policyNotInForce, object: o.destination()})
}

// checkTCPPorts reports the TCP ports that are closed to every client only
// because a policy has HTTP attributes. The result allOpen is true if some client
// can use each TCP port.
func (c *policyChecker) checkTCPPorts() (allOpen bool, err error) {
	actual, errActual := c.newPortProbe(c.objects, true)
	asHTTP, errHTTP := c.newPortProbe(c.objects.withHTTPPorts(), false)
	if err := cmp.Or(errActual, errHTTP); err != nil {
		return false, err
	}
	allOpen = true
	for _, d := range c.destinations {
		for _, port := range c.set.Ports(d) {
			if !port.CarriesTCP() || d.Kind == "Workload" {
				continue
			}
			isOpen, errActual := actual.isOpen(d, port.Number)
			wouldBeOpen, errHTTP := asHTTP.isOpen(d, port.Number)
			if err := cmp.Or(errActual, errHTTP); err != nil {
				return false, err
			}
			allOpen = allOpen && isOpen
			if !isOpen && wouldBeOpen {
				clients := "every client"
				if port.LikelyTCP { // the waypoint still detects HTTP
					clients += " that does not speak HTTP"
				}
				c.report.addCheck("policy", Failed,
					fmt.Sprintf("port %d of %s is closed to %s, because it is not declared as HTTP and a policy uses HTTP attributes",
						port.Number, d, clients),
					"Set appProtocol: http if the port serves HTTP. "+
						"Otherwise, limit the rules with HTTP attributes to the other ports, and allow this port's clients in a rule without them.")
				c.report.identifyLastCheck(failureID{problem: closedPort, object: d, port: port.Number})
			}
		}
	}
	return allOpen, nil
}

// A portProbe finds out whether any client can use a port. That is so if a policy
// that denies everything would change a decision.
type portProbe struct {
	model, denyingAll *manifest.Set
	tcp               bool
}

func (c *policyChecker) newPortProbe(s objectSet, tcp bool) (portProbe, error) {
	model, err := c.model(s)
	s = maps.Clone(s)
	s.addPolicy(c.report.waypoint(), jsonObject{"action": "DENY", "rules": []jsonObject{{}}})
	denyingAll, errDenying := c.model(s)
	return portProbe{model: model, denyingAll: denyingAll, tcp: tcp}, cmp.Or(err, errDenying)
}

func (p portProbe) isOpen(d istio.Object, port uint16) (bool, error) {
	traffic := policydiff.Traffic{TCP: p.tcp}
	traffic.Ports = []uint16{port}
	traffic.DefaultRequest.Port = port
	only := []policydiff.Traffic{traffic}
	change, err := policydiff.FindChangeIn(only, p.model, p.denyingAll, d, policydiff.AnyChange)
	return change != nil, err
}
