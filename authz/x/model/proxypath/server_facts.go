package proxypath

import (
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// FindMissingFactsAtServer is like [Evaluator.FindMissingFacts] for a server that enforces
// policies itself, and accepts x-forwarded-for from trustedProxies.
func FindMissingFactsAtServer(
	policies []istio.Policy, trustedProxies []netip.Prefix, q *query.Query,
) (facts MissingFacts) {
	tested := newFactTests(constraintsOf(policies))
	if q.Host == "" {
		facts.add(Host, tested.hosts)
	}
	if addresses := tested.sourceAddresses(true, nil); !q.SourceIP.IsValid() && addresses != nil {
		for _, proxies := range trustedProxies {
			addresses = append(addresses, proxies.Addr().String())
		}
		facts.add(ClientAddress, addresses)
	}
	if !q.DestinationIP.IsValid() {
		facts.add(DestinationAddress, formatAddresses(tested.destinationIPs))
	}
	if q.Port == 0 {
		facts.add(Port, tested.ports)
	}
	return facts
}
