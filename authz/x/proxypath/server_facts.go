package proxypath

import (
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/dnf"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
	"github.com/gowaypoint/gowaypoint/authz/x/witness"
)

// FindMissingFactsAtServer is like [Evaluator.FindMissingFacts] for a server that enforces
// policies itself, and accepts x-forwarded-for from trustedProxies.
func FindMissingFactsAtServer(
	policies []istio.Policy, trustedProxies []netip.Prefix, q *query.Query,
) (facts MissingFacts) {
	tested := constraintsOf(policies)
	if q.Host == "" {
		facts.add(Host, witness.Hosts(tested))
	}
	if addresses := sourceAddresses(tested, true, nil); !q.SourceIP.IsValid() && addresses != nil {
		for _, proxies := range trustedProxies {
			addresses = append(addresses, proxies.Addr().String())
		}
		facts.add(ClientAddress, addresses)
	}
	if !q.DestinationIP.IsValid() {
		facts.add(DestinationAddress, formatAddresses(witness.Addresses(tested, dnf.DestinationIP)))
	}
	if q.Port == 0 {
		facts.add(Port, portsToTry(tested))
	}
	return facts
}
