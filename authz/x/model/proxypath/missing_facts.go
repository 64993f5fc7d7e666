package proxypath

import (
	"net/netip"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Every real request has a host, ports and addresses. If a query lacks one of them, this
// file tries the values that the policies tell apart.

// A Fact names something that is true of every real request, but that a query may lack.
type Fact string

// The facts that [Evaluator.FindMissingFacts] looks for.
const (
	Host               Fact = "the host"
	ClientAddress      Fact = "the client's address"
	DestinationAddress Fact = "the destination address"
	Port               Fact = "the port"
	WaypointAddress    Fact = "the waypoint's address"
	PodAddress         Fact = "the pod's address"
	TargetPort         Fact = "the number of the Service's named targetPort"
)

// The further facts that [Evaluator.Resolve] looks for.
const (
	WaypointProxy Fact = "the waypoint's proxy" // Envoy or gowaypoint
	ClientRole    Fact = "the client's role"    // gateway or application
	Release       Fact = "the patch release of Istio"
)

// A MissingFact is a fact that the policies test, with the values that it may have.
type MissingFact struct {
	Fact
	Values []string

	areReal  bool   // the input has these values
	isChoice bool   // no other value exists
	step     string // the remedy, if only this input shows it
	// onlyRestricts is true for a client's address that only gowaypoint tests, in addition
	// to the one that the client forwards.
	onlyRestricts bool
}

// MissingFacts lists the facts that one query lacks.
type MissingFacts []MissingFact

// FindMissingFacts returns the facts that q lacks, and that a policy on one of the paths
// in a tests. a is the result for q. clientAddresses, if known, are those of its client.
func (e *Evaluator) FindMissingFacts(a *AuthzResultsByPath, q *query.Query, clientAddresses []netip.Addr) MissingFacts {
	none := &e.noTests
	all, direct, atWaypoint, behindWaypoint, withoutPort, withoutTargetPort := none, none, none, none, none, none
	var waypoints []string
	seesForwardedFor := q.ForwardedFor().IsValid()
	testsCaller := false
	for r := range a.allResults() {
		tested := e.testsAt(r)
		if len(tested.constraints) == 0 {
			continue
		}
		all = all.join(tested)
		if r.Enforcer == istio.ByGateway || r.seesOnlyTCP() {
			seesForwardedFor = false
		}
		if mayRunGowaypoint(r.runtime, q.Prediction) && r.runtime.Distrusts(q) {
			testsCaller = true
		}
		if r.WaypointIdentity != "" {
			behindWaypoint = behindWaypoint.join(tested)
			waypoints = append(waypoints, r.WaypointIdentity)
		} else {
			direct = direct.join(tested)
		}
		if r.Enforcer == istio.ByWaypoint {
			atWaypoint = atWaypoint.join(tested)
		} else if r.Port == 0 && e.hasNamedTargetPort(a) {
			withoutTargetPort = withoutTargetPort.join(tested)
		}
		if a.DestinationPort == 0 {
			withoutPort = withoutPort.join(tested)
		}
	}
	if all == none {
		return nil
	}

	peerIsRemote := !q.RemoteIP.IsValid() && !seesForwardedFor
	var facts MissingFacts
	if q.Host == "" && !a.IsPlainTCP {
		facts.add(Host, all.hosts)
	}
	if !q.SourceIP.IsValid() {
		if values := direct.sourceAddresses(peerIsRemote || testsCaller, clientAddresses); values != nil {
			facts = append(facts, MissingFact{
				Fact:          ClientAddress,
				Values:        values,
				areReal:       len(clientAddresses) > 0,
				onlyRestricts: direct.sourceIPs == nil && !peerIsRemote,
			})
		}
	}
	if !q.DestinationIP.IsValid() {
		facts.add(DestinationAddress, formatAddresses(e.dialedAddresses(a, atWaypoint)))
	}
	if all.destinationIPs != nil {
		facts.add(PodAddress, formatAddresses(e.podAddresses(a, q)))
	}
	if behindWaypoint.peerIPs != nil {
		facts.add(WaypointAddress, behindWaypoint.sourceAddresses(peerIsRemote, e.Manifests.AddressesOf(waypoints...)))
	}
	// An unknown port matches every DENY rule and no ALLOW rule, so it cannot cause an ALLOW.
	if decision, _ := a.PolicyDecision(); decision == Deny || decision == DelegateToProvider {
		facts.add(Port, e.destinationPorts(a, withoutPort))
		facts.add(TargetPort, withoutTargetPort.ports)
	}
	return facts
}

// findMissingFactsAt is like [Evaluator.FindMissingFacts] for a single proxy that sees the
// client, knows the port, and has the given tests. w describes it.
func findMissingFactsAt(w *query.Waypoint, tested *factTests, q *query.Query) (facts MissingFacts) {
	if q.Host == "" && !q.IsTCPConnection {
		facts.add(Host, tested.hosts)
	}
	if !q.SourceIP.IsValid() {
		isDistrusted := mayRunGowaypoint(w, q.Prediction) && w.Distrusts(q)
		facts.add(ClientAddress, tested.sourceAddresses(!q.IsForwarded() || isDistrusted, nil))
	}
	if !q.DestinationIP.IsValid() {
		facts.add(DestinationAddress, formatAddresses(tested.destinationIPs))
	}
	return facts
}

func (facts *MissingFacts) add(f Fact, values []string) {
	if len(values) > 0 {
		*facts = append(*facts, MissingFact{Fact: f, Values: values})
	}
}

// dialedAddresses returns the addresses to try for the destination of a, at the waypoints
// that have the given tests. Those are the known ones, if there are any.
func (e *Evaluator) dialedAddresses(a *AuthzResultsByPath, tested *factTests) []netip.Addr {
	if tested.destinationIPs == nil {
		return nil
	}
	if known := e.Manifests.ClusterIPs(a.Destination); known != nil {
		return known
	}
	return tested.destinationIPs
}

// podAddresses returns the addresses to try for the pods whose policies test their own
// address. Those are the known ones, if there are any.
func (e *Evaluator) podAddresses(a *AuthzResultsByPath, q *query.Query) (all []netip.Addr) {
	service := e.Manifests.Service(a.Destination)
	dialsPod := a.Destination.Kind == "Workload" || (service != nil && service.Headless)
	for r := range a.allResults() {
		possible := e.testsAt(r).destinationIPs
		switch {
		case r.Enforcer == istio.ByWaypoint || possible == nil:
		case dialsPod && q.DestinationIP.IsValid():
			return []netip.Addr{q.DestinationIP}
		case r.podIPs != nil:
			all = append(all, r.podIPs...)
		default:
			isForNoPod := func(a netip.Addr) bool { return a.IsLoopback() || a.IsLinkLocalUnicast() }
			all = append(all, slices.DeleteFunc(slices.Clone(possible), isForNoPod)...)
		}
	}
	// A request keeps the family of the address that the client dials.
	dialed := e.Manifests.ClusterIPs(a.Destination)
	if q.DestinationIP.IsValid() {
		dialed = []netip.Addr{q.DestinationIP}
	}
	if len(dialed) == 1 {
		hasFamily := func(a netip.Addr) bool { return a.Is4() == dialed[0].Is4() }
		if slices.ContainsFunc(all, hasFamily) {
			all = slices.DeleteFunc(all, func(a netip.Addr) bool { return !hasFamily(a) })
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return slices.Compact(all)
}

func formatAddresses(all []netip.Addr) (texts []string) {
	for _, a := range all {
		texts = append(texts, a.String())
	}
	return texts
}

// hasNamedTargetPort reports whether the pods' port may be unknown although the client's
// port is known.
func (e *Evaluator) hasNamedTargetPort(a *AuthzResultsByPath) bool {
	return a.DestinationPort != 0 || slices.ContainsFunc(e.Manifests.Ports(a.Destination), func(p istio.Port) bool {
		return e.Manifests.PodPort(a.Destination, p.Number, &istio.Workload{}) == 0
	})
}

// destinationPorts returns the ports of the destination of a, or else those to try. It
// returns nil if no port is tested.
func (e *Evaluator) destinationPorts(a *AuthzResultsByPath, tested *factTests) []string {
	if tested.ports == nil {
		return nil
	}
	var declared []string
	for _, p := range e.Manifests.Ports(a.Destination) {
		if p.HTTP || a.IsPlainTCP {
			declared = append(declared, strconv.Itoa(int(p.Number)))
		}
	}
	for _, port := range a.listenerPorts {
		declared = append(declared, strconv.Itoa(int(port)))
	}
	if declared != nil {
		return declared
	}
	return tested.ports
}

// Apply returns q with a value for each of the facts. indexes select among their Values.
func (facts MissingFacts) Apply(q query.Query, indexes []int) query.Query {
	for i, f := range facts {
		value := f.Values[indexes[i]]
		switch f.Fact {
		case Host:
			q.Host = value
		case ClientAddress:
			q.SourceIP = netip.MustParseAddr(value)
		case DestinationAddress:
			q.DestinationIP = netip.MustParseAddr(value)
		case WaypointAddress:
			q.WaypointIP = netip.MustParseAddr(value)
		case PodAddress:
			q.PodIP = netip.MustParseAddr(value)
			q.PrefersKnownPodIP = q.PodIP != q.DestinationIP
		case Port:
			q.Port = parsePort(value)
		case TargetPort:
			q.TargetPort = parsePort(value)
		case WaypointProxy:
			if value == string(query.Gowaypoint) {
				q.Prediction = query.GowaypointUnlessShown
			}
		case ClientRole:
			q.FromGateway = value == gatewayRole
		}
	}
	return q
}

func parsePort(text string) uint16 {
	port, _ := strconv.ParseUint(text, 10, 16) //nolint:errcheck // An invalid port stays unknown.
	return uint16(port)
}

// maxTrials limits the combinations of values that are evaluated, to about a second.
const maxTrials = 20_000

// Try decides q for all combinations of values. It returns the indexes of the facts that
// change the outcome, and for each outcome one combination for [MissingFacts.Apply].
func (facts MissingFacts) Try(q query.Query, decide Decider) (deciding []int, examples [][]int, err error) {
	var outcomes []string
	indexes := make([]int, len(facts))
	for n := range maxTrials {
		rest := n
		for i, f := range facts {
			indexes[i] = rest % len(f.Values)
			rest /= len(f.Values)
		}
		if rest > 0 {
			return deciding, examples, nil
		}
		outcome, err := decide(facts.Apply(q, indexes))
		if err != nil {
			return nil, nil, err
		}
		if !slices.Contains(outcomes, outcome) {
			examples = append(examples, slices.Clone(indexes))
		}
		outcomes = append(outcomes, outcome)
		// The trial that differs only by the previous value of a fact is stride earlier.
		stride := 1
		for i, f := range facts {
			if indexes[i] > 0 && outcomes[n-stride] != outcome && !slices.Contains(deciding, i) {
				deciding = append(deciding, i)
			}
			stride *= len(f.Values)
		}
	}
	deciding = nil
	for i := range facts { // Any of them may decide one of the other combinations.
		deciding = append(deciding, i)
	}
	return deciding, examples, nil
}
