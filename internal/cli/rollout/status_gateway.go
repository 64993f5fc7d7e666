package rollout

import (
	"fmt"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/lazyregexp"
)

// eastWestClass is the class of the gateways that connect networks. istiod
// treats them as a kind of waypoint, but no label selects them.
const eastWestClass = "istio-east-west"

// networkLabel names the network that an east-west gateway leads into.
const networkLabel = "topology.istio.io/network"

var relayedHostPattern = lazyregexp.New(`"inbound-vip\|\d+\|tcp\|([^"|]+)"`)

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
		var hosts []string
		for _, m := range relayedHostPattern().FindAllSubmatch(p.clusters, -1) {
			name, _, _ := strings.Cut(string(m[1]), ".svc.")
			hosts = append(hosts, name)
		}
		slices.Sort(hosts)
		if n := len(slices.Compact(hosts)); n > 0 {
			r.addPassedCheck("services", fmt.Sprintf("Services and waypoints that pod %s relays to: %d", p.pod, n))
		} else {
			r.addCheck("services", Warning, "pod "+p.pod+" relays to no Service",
				"Add the label istio.io/global=true to the Services that other clusters may use.")
		}
	}
}
