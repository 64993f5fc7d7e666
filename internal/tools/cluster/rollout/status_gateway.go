package rollout

import (
	"fmt"
	"strings"
)

// eastWestClass is the class of the gateways that connect networks. istiod
// treats them as a kind of waypoint, but no label selects them.
const eastWestClass = "istio-east-west"

// networkLabel names the network that an east-west gateway leads into.
const networkLabel = "topology.istio.io/network"

// checkEastWestGateway checks that other networks can find the Gateway g, and
// that its replicas have Services to relay to.
func (r *StatusReport) checkEastWestGateway(sn *Snapshot, g *kubeObject, proxies []*proxyStatus) {
	network := g.Metadata.Labels[networkLabel]
	addresses := listAt(g.decode(), "status", "addresses")
	switch {
	case network == "":
		r.addCheck("network", Failed, "the Gateway has no label "+networkLabel+", so other networks do not use it",
			"Set the label to the name of this cluster's network, as on namespace "+sn.istio.RootNamespace+".")
	case len(addresses) == 0:
		r.addCheck("network", Failed, "the Gateway has no address", "Check the load balancer of its Service.")
	default:
		r.addPassedCheck("network", fmt.Sprintf(
			"the Gateway leads into network %s at %s; whether other networks can reach it was not checked",
			network, stringAt(addresses[0], "value")))
	}
	for i := range sn.policies {
		if p := &sn.policies[i]; p.targetsGateway(g.Metadata.Name) {
			r.addCheck("policies", Warning,
				fmt.Sprintf("%s %s targets the gateway, and its effect was not checked", p.Kind, p.Metadata.Name),
				"A gateway sees only TCP tunnels, mostly from waypoints, so HTTP rules deny them all. Look for denials with waypoint tap.")
		}
	}
	for _, p := range proxies {
		if p.err != nil {
			continue
		}
		if p.clustersErr != nil {
			r.addNotChecked("services", "the Services of pod "+p.pod, p.clustersErr)
			continue
		}
		relayed := map[string]bool{}
		for _, cluster := range p.serviceClusters() {
			if cluster.Protocol == "tcp" && cluster.Subset == "" {
				service, _, _ := strings.Cut(cluster.Host, ".svc.")
				relayed[service] = true
			}
		}
		if n := len(relayed); n > 0 {
			r.addPassedCheck("services", fmt.Sprintf("Services and waypoints that pod %s relays to: %d", p.pod, n))
		} else {
			r.addCheck("services", Warning, "pod "+p.pod+" relays to no Service",
				"Add the label istio.io/global=true to the Services that other clusters may use.")
		}
	}
}
