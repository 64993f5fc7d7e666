// Package proxypath determines which proxies a request passes through between
// its client and a service, and which policies each of them enforces.
//
//	plan, err := proxypath.FindPossiblePaths(set, proxypath.Options{
//		TargetOptions: manifest.TargetOptions{TargetName: "Service/shop/cart"},
//		Client: "cluster.local/ns/web/sa/front",
//	})
//	for _, path := range plan.Paths {
//		for _, proxy := range path.Proxies {
//			target := proxy.Target.Target
//			rules, err := istio.Compile(set.PoliciesFor(&target), target)
//		}
//	}
//
// A request is allowed if every proxy on its path allows it. If the service has
// a waypoint, the path consists of the waypoint, which sees the client, and
// then the pod's own proxy, which sees the waypoint. Otherwise the pod's own
// proxy sees the client. That proxy is either a sidecar or the node's ztunnel,
// which cannot inspect HTTP.
//
// If the input leaves something unspecified, there are several possible paths,
// each with a condition. A request then has a definite decision only if it is
// the same on all paths.
//
// The API of this package may change in any release.
package proxypath

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/authz/x/model/mesh"
	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Options describes the client and the destination of a request.
type Options struct {
	// TargetOptions selects the destination. Here its TargetName field may also
	// name a workload, as Deployment/<namespace>/<name> or
	// Pod/<namespace>/<label>=<value>,... with one or more labels.
	manifest.TargetOptions
	// Port is the port that the client dials. If it is 0 and the Service has
	// exactly one port, that port is used.
	Port uint16
	// UsualProtocol makes the client speak the protocol that the port is known for,
	// even if a proxy would detect HTTP there.
	UsualProtocol bool
	// ClientIdentity is the client's identity, with or without the spiffe://
	// prefix. It is empty for a client that is only known to be in the mesh.
	ClientIdentity string
	// ClientWorkload, if set, names the one workload with that identity that
	// sends the request.
	ClientWorkload string
	// Anonymous makes an empty ClientIdentity mean a client that has no identity.
	// Pods that require mutual TLS reject it, even if they have a waypoint.
	Anonymous bool
	// ClientMayBeWaypoint is true for a connection that the pods have logged. If it comes
	// from their waypoint, the results of [Evaluator.Evaluate] omit that waypoint.
	ClientMayBeWaypoint bool
	// DefaultPodMode is the data plane mode of pods for which the input does
	// not specify one. ModeUnknown and the zero value, NotInMesh, both produce
	// one path for each possible mode.
	DefaultPodMode istio.Mode
	// ClientsHaveSidecars makes a client that is not in the input one with a
	// sidecar, instead of one in ambient mode.
	ClientsHaveSidecars bool
	// AssumeEnforced treats the input as if it had only policies: a Service that a
	// policy targets uses a waypoint unless the input shows otherwise. A waypoint
	// that a label names exists, unless the input has its Namespace and the pods
	// behind it. Set it to test policies, or if logs show the waypoint.
	AssumeEnforced bool
	// FollowsAllHints tries the waypoint of an [EnrollmentHint] even if no policy needs
	// it. AssumeEnforced alone leaves that to the caller, whose traffic shows it.
	FollowsAllHints bool
	// SkipNameCheck indicates that TargetName cannot be misspelled, for example
	// because it was taken from a log. The destination then does not need to be
	// in the input.
	SkipNameCheck bool
	// OmitPortNote leaves the choice of a Service's only port out of the notes.
	OmitPortNote bool

	// skipsLabelGuesses gives pods that are not in the input only their known labels.
	skipsLabelGuesses bool
	// workloadLabels, if known, speed up the search for the workload that TargetName names.
	workloadLabels map[string]string
}

// A Chains lists the sequences of proxies that a request may pass through to
// reach its destination.
type Chains struct {
	// Destination is the object that the client calls: a Service, ServiceEntry,
	// Gateway or Workload.
	Destination istio.Object
	// DestinationPort is Options.Port or, if that is 0, the Service's only
	// port.
	DestinationPort uint16
	// IsPlainTCP is true if the port is not an HTTP port or if the options
	// specified TCP.
	IsPlainTCP bool
	// Paths has one element, unless the input leaves something unspecified or
	// the destination's pods differ. It disregards routes; see [Chains.For].
	Paths []ProxySequence
	// VariesOnlyByPod is true if the input leaves nothing unspecified, so that
	// the path of a request depends only on which pod receives it.
	VariesOnlyByPod bool
	// MayRequireMTLS is true if a PeerAuthentication may require mutual TLS.
	MayRequireMTLS bool
	// RequiresMTLS says so for each workload that clients reach directly, by its namespace
	// and name. Paths omit the proxies that have no policy.
	RequiresMTLS map[istio.Object]bool
	// IgnoresIdentity is true if the destination is a gateway whose listeners do
	// not use mutual TLS, so that its policies see no client identity.
	IgnoresIdentity bool
	// GuessesWaypoint is true if the paths include a waypoint that only a diff tries.
	GuessesWaypoint bool
	// AssumptionNotes describes the assumptions that were made to find the
	// paths.
	AssumptionNotes []string
	// Rules lists the route rules among which the proxies choose.
	Rules []*mesh.Rule

	routed    *branch // nil if no route applies
	uncertain bool    // the input leaves something unspecified

	// These fields hold what the options could settle.
	waypoints     []string
	listenerPorts []uint16
	modeIsOpen    bool
}

// PossibleWaypoints returns the values of the option Waypoint that the input leaves open.
func (c *Chains) PossibleWaypoints() []string { return c.waypoints }

// RejectsPlaintext reports whether a proxy on some path closes the connection
// because it lacks mutual TLS.
func (c *Chains) RejectsPlaintext() bool {
	return slices.ContainsFunc(c.Paths, func(w ProxySequence) bool {
		return slices.ContainsFunc(w.Proxies, func(p Proxy) bool { return p.RejectionReason != "" })
	})
}

// A ProxySequence is the sequence of proxies that evaluate a request. It has no
// proxies if no policy is enforced.
type ProxySequence struct {
	// AppliesWhenText describes when a request takes this path, such as "the
	// pods have sidecars". It is empty if the path is certain.
	AppliesWhenText string
	// Setup is the part of AppliesWhenText that is about the client and the waypoint,
	// and holds for all requests or for none.
	Setup   string
	Proxies []Proxy
	// Rules lists the route rules that send a request along this path.
	Rules []*mesh.Rule
	// Routing says where the request goes, if a route diverts it from the
	// destination's pods.
	Routing string
	// Backend is the Service that a route sends the request to, and BackendPort
	// its port. Backend is the zero value if no route does.
	Backend     istio.Object
	BackendPort uint16
	// Unknowns lists the objects on the path whose effect is not predicted.
	Unknowns []Unknown
	// Pods lists the destination pods that this path leads to. It is empty if the path
	// ends elsewhere.
	Pods []PodsInMode

	conditions conditionList // the parts of AppliesWhenText
	// podsCondition says which of several pods receive the request. conditions has it
	// only if it says nothing else about the pods.
	podsCondition string
}

// A PodsInMode is a workload in one of the data plane modes that it may have.
type PodsInMode struct {
	Workload istio.Object
	Mode     istio.Mode
}

// DiffersInPodMode reports whether s and other lead to the same pods in different modes.
func (s *ProxySequence) DiffersInPodMode(other *ProxySequence) bool {
	return slices.ContainsFunc(s.Pods, func(a PodsInMode) bool {
		hasOtherMode := func(b PodsInMode) bool { return a.Workload == b.Workload && a.Mode != b.Mode }
		return !slices.Contains(other.Pods, a) && slices.ContainsFunc(other.Pods, hasOtherMode)
	})
}

// An Unknown is an object on a [ProxySequence] whose effect is not predicted.
type Unknown struct {
	*manifest.Unknown
	// After is the number of proxies that decide before the object takes effect.
	After int
}

// A Proxy is a waypoint, gateway, sidecar or ztunnel in a [ProxySequence].
type Proxy struct {
	Enforcer istio.Enforcer
	// GatewayOrWorkload is the Gateway, or the workload that the sidecar or
	// ztunnel serves.
	GatewayOrWorkload istio.Object
	// Target is the target for which the proxy's rules are compiled.
	Target manifest.Target
	// WaypointIdentity is the identity of the preceding waypoint, which the
	// proxy sees instead of the client's. It is empty if the proxy sees the
	// client.
	WaypointIdentity string
	// Port is the destination port that the proxy sees, or 0 if it is unknown.
	Port uint16
	// ReceivesPlaintext is true if the connection is plaintext and so has no
	// client identity.
	ReceivesPlaintext bool
	// RejectionReason explains why the proxy closes the connection before it
	// evaluates any policy. It is empty if the proxy accepts the connection.
	RejectionReason string
	// PrecedingRules holds the route rules that earlier proxies apply to the
	// request, in order.
	PrecedingRules []*mesh.Rule

	// podIPs holds the addresses of the pods that the proxy serves. It is nil unless
	// the input has them all.
	podIPs []netip.Addr
	// runtime is set for a waypoint.
	runtime *query.Waypoint
}

// Runtime returns what decides at p besides its policies, or nil if p is no waypoint. The
// caller must not modify the result.
func (p *Proxy) Runtime() *query.Waypoint { return p.runtime }

// MayRunGowaypoint reports whether p is a waypoint that is not known to run Envoy.
func (p *Proxy) MayRunGowaypoint() bool {
	return p.runtime != nil && p.runtime.RunsGowaypoint(query.GowaypointUnlessShown)
}

// ToRequestAsReceived returns the client's request q as the proxy p sees it.
// Earlier proxies may have changed the request. For example, a route may have
// rewritten the path, and behind a waypoint the client identity is that of the
// waypoint.
func (p *Proxy) ToRequestAsReceived(q query.Query) query.Query {
	q.IsTCPConnection = p.seesOnlyTCP()
	q.Port = p.Port
	q.AtGateway = p.Enforcer == istio.ByGateway
	q.ArriveAt(p.runtime)
	if p.Enforcer != istio.ByWaypoint {
		q.Port = cmp.Or(p.Port, q.TargetPort)
		q.DestinationIP = p.podIP(&q)
	}
	if p.ReceivesPlaintext {
		q.ClientIdentity = ""
	}
	if p.WaypointIdentity != "" {
		q.ClientIdentity = p.WaypointIdentity
		q.SourceIP = q.WaypointIP
	}
	for _, rule := range p.PrecedingRules {
		q = rule.Apply(q)
	}
	return q
}

func (p *Proxy) seesOnlyTCP() bool { return p.Target.TCP || p.Enforcer == istio.ByZtunnel }

// podIP returns the address of the pod at which p receives q, if q has one.
func (p *Proxy) podIP(q *query.Query) netip.Addr {
	if !q.PrefersKnownPodIP || p.podIPs == nil || slices.Contains(p.podIPs, q.PodIP) {
		return q.PodIP
	}
	return p.podIPs[0]
}

// addPodsOf makes p stand for the pods of other too.
func (p *Proxy) addPodsOf(other *Proxy) {
	if p.podIPs == nil || other.podIPs == nil {
		p.podIPs = nil
		return
	}
	p.podIPs = slices.Concat(p.podIPs, other.podIPs)
}

// String returns a description such as "the ztunnel of Workload shop/cart".
func (p *Proxy) String() string {
	switch p.Enforcer {
	case istio.ByGateway:
		if p.GatewayOrWorkload.Kind == "Workload" && strings.Contains(p.GatewayOrWorkload.Name, "=") {
			return "the gateway of " + describePods(p.GatewayOrWorkload)
		}
		return p.Enforcer.String() + " " + p.GatewayOrWorkload.Namespace + "/" + p.GatewayOrWorkload.Name
	case istio.ByWaypoint:
		return p.Enforcer.String() + " " + p.GatewayOrWorkload.Namespace + "/" + p.GatewayOrWorkload.Name
	}
	return fmt.Sprintf("the %s of %s", p.Enforcer, describePods(p.GatewayOrWorkload))
}

// describePods returns a description of the pods that o represents, which may
// be a workload in the input or pods that are only assumed to exist.
func describePods(o istio.Object) string {
	if o.Kind == "Workload" && strings.Contains(o.Name, "=") {
		return fmt.Sprintf("pods with %s in %s", o.Name, o.Namespace)
	}
	if o.Kind == "Workload" && o.Name == wildcardWorkloadName {
		return "the pods of namespace " + o.Namespace
	}
	if o.Kind != "Workload" {
		return fmt.Sprintf("the pods of %s", manifest.ObjectName(o))
	}
	return o.String()
}
