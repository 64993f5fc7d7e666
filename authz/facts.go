package authz

import (
	"iter"
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/internal/istioname"
)

// Facts is a set of the facts about a request that can be unknown. An unknown fact
// matches every rule that denies, and no rule that allows.
type Facts uint16

// These are the facts about a request.
const (
	FactMethod Facts = 1 << iota
	FactScheme
	FactHost
	FactPath
	FactHeaders
	FactIdentity
	// FactTrustDomain is unknown for a client outside [Mesh].TrustDomains.
	FactTrustDomain
	FactClaims
	FactSourceIP
	FactRemoteIP
	FactServicePort
	FactServiceIP
	FactPodAddress
)

// All yields each fact of f.
func (f Facts) All() iter.Seq[Facts] {
	return func(yield func(Facts) bool) {
		for fact := FactMethod; fact <= f; fact <<= 1 {
			if f&fact != 0 && !yield(fact) {
				return
			}
		}
	}
}

// advice says how to supply a single fact to [Chain.Decide].
func (f Facts) advice() string {
	return map[Facts]string{
		FactMethod:      "the method is unknown: set Request.Method",
		FactScheme:      "the scheme is unknown: set Request.Scheme",
		FactHost:        "the host is unknown: set Request.Authority",
		FactPath:        "the path is unknown: set Request.Path",
		FactHeaders:     "the headers are unknown: call Request.SetHeaders, with nil if there are none",
		FactIdentity:    "the client's identity is unknown: call Request.SetIdentity",
		FactTrustDomain: "the client's trust domain is unknown: name it in policyfile.Options.MeshConfig",
		FactClaims:      "the claims are unknown: call Request.SetClaims, with nil if there is no token",
		FactSourceIP:    "the client's address is unknown: set Request.SourceIP",
		FactRemoteIP:    "the original client's address is unknown: set Request.RemoteIP",
		FactServicePort: "the Service's port is unknown: set Request.Destination",
		FactServiceIP:   "the Service's address is unknown: set Request.Destination",
		FactPodAddress:  "the pod's address or port is unknown: set Request.PodDestination",
	}[f]
}

// A Mesh describes what a proxy does to a request before it evaluates policies.
type Mesh struct {
	// TrustDomains lists the trust domains whose certificates a proxy accepts. A name may
	// start or end with "*". The identity of any other client is unknown.
	TrustDomains []string
	// ClaimHeaders lists, in lowercase, the headers that a proxy fills from a token.
	// Policies see the result of HeaderFromClaims instead of the client's value.
	ClaimHeaders []string
	// HeaderFromClaims returns the value of one of ClaimHeaders, and whether the header is
	// present. It must be safe for concurrent use.
	HeaderFromClaims func(name string, claims map[string]any) (string, bool)
}

// UseMesh prepares the chain for a program that has no proxy in front of it. The method,
// scheme, host, path, headers, identity and claims are then unknown unless a [Request] sets
// them. Without UseMesh, they are absent, as in a request that a proxy has parsed.
//
// Call UseMesh before the chain is first used. Chains from package policyfile already have
// this setting.
func (c Chain) UseMesh(m Mesh) {
	c.eachSet(func(s *PolicySet) { s.mesh = &m })
}

// UseAtPod declares that the chain's policies are those of a pod, which test
// [Request].PodDestination. Call it before the chain is first used. Chains from packages
// policyfile and istio already have this setting where it applies.
func (c Chain) UseAtPod() {
	c.eachSet(func(s *PolicySet) { s.isAtPod = true })
}

// Facts returns the facts that the policies of s test. A nil set tests none.
func (s *PolicySet) Facts() Facts {
	if s == nil {
		return 0
	}
	return s.adjustFacts(s.facts)
}

// adjustFacts returns the result of factsOf with the settings of s.
func (s *PolicySet) adjustFacts(f Facts) Facts {
	if destination := FactServicePort | FactServiceIP; s.isAtPod && f&destination != 0 {
		f = f&^destination | FactPodAddress
	}
	if s.mesh != nil && f&FactHeaders != 0 && slices.ContainsFunc(s.mesh.ClaimHeaders, s.testsHeader) {
		f |= FactClaims
	}
	return f
}

func (s *PolicySet) testsHeader(name string) bool {
	_, found := slices.BinarySearch(s.headerNames, name)
	return found
}

// factsOf returns the facts that c tests, and adds its headers to s.headerNames.
func (s *PolicySet) factsOf(c Clause) (f Facts) {
	switch c := c.(type) {
	case And:
		for _, part := range c {
			f |= s.factsOf(part)
		}
	case Or:
		return s.factsOf(And(c))
	case *Not:
		return s.factsOf(c.Clause)
	case *Header:
		if i, found := slices.BinarySearch(s.headerNames, c.Name); !found && !c.pseudo {
			s.headerNames = slices.Insert(s.headerNames, i, c.Name)
		}
		return factOfHeader(c.Name)
	case *Path, *URITemplate:
		return FactPath
	case *Authenticated, *Certificate:
		return FactIdentity | FactTrustDomain
	case *FilterStateIs:
		if c.Key == PeerPrincipal {
			return FactIdentity | FactTrustDomain
		}
	case *MetadataIs:
		if c.Filter == jwtFilter {
			return FactClaims
		}
	case *DestinationPort:
		return FactServicePort
	case *IP:
		return factOfAddress(c.Of)
	case *AddressText:
		if c.Port {
			return FactServicePort
		}
		return factOfAddress(c.Of)
	}
	return f
}

func factOfHeader(name string) Facts {
	switch name {
	case ":method":
		return FactMethod
	case ":authority", "host":
		return FactHost
	case ":path":
		return FactPath
	case ":scheme":
		return FactScheme
	}
	return FactHeaders
}

func factOfAddress(of Address) Facts {
	return [...]Facts{
		SourceIP:       FactSourceIP,
		DirectRemoteIP: FactSourceIP,
		RemoteIP:       FactRemoteIP,
		DestinationIP:  FactServiceIP,
	}[of]
}

// unknownFactsAt returns the unknown facts that the policy at the given position tests. If
// the position is past the last policy, it covers all of them.
func (e *requestEvaluator) unknownFactsAt(position int) (unknown Facts) {
	s := e.policySet
	tested := s.facts
	if position < len(s.policies) {
		tested = s.policies[position].facts
	}
	for fact := range s.adjustFacts(tested).All() {
		if e.isUnknown(fact) {
			unknown |= fact
		}
	}
	return unknown
}

// isUnknown reports whether the request lacks a single fact.
func (e *requestEvaluator) isUnknown(fact Facts) bool {
	r := e.request
	needsHTTPFacts := r.HTTP && e.policySet.mesh != nil
	switch fact {
	case FactMethod:
		return needsHTTPFacts && r.Method == ""
	case FactScheme:
		return needsHTTPFacts && r.Scheme == ""
	case FactHost:
		return needsHTTPFacts && r.Authority == ""
	case FactPath:
		return e.lacksPath()
	case FactHeaders:
		return needsHTTPFacts && r.Headers == nil
	case FactClaims:
		return (needsHTTPFacts && r.Metadata == nil) || (r.HTTP && r.ClaimsUnknown)
	case FactIdentity:
		_, hasIdentity := e.filterState(PeerPrincipal)
		return !hasIdentity && e.identityUndetermined() && !e.hasForeignIdentity
	case FactTrustDomain:
		return e.hasForeignIdentity
	case FactSourceIP:
		return !e.directRemoteIP().IsValid()
	case FactRemoteIP:
		return !e.remoteIP().IsValid()
	case FactServicePort:
		return !e.hasPort()
	case FactServiceIP:
		return !e.destination().Addr().IsValid()
	case FactPodAddress:
		return !e.hasPort() || !e.destination().Addr().IsValid()
	}
	return false
}

func (e *requestEvaluator) lacksPath() bool {
	r := e.request
	return e.policySet.mesh != nil && r.HTTP && r.Path == "" && r.Method != "CONNECT"
}

// isUnknownHeader reports whether the value of the named header or pseudo-header is unknown.
func (e *requestEvaluator) isUnknownHeader(name string) bool {
	mesh := e.policySet.mesh
	if mesh == nil {
		return false
	}
	if slices.Contains(mesh.ClaimHeaders, name) {
		return e.isUnknown(FactClaims)
	}
	return e.isUnknown(factOfHeader(name))
}

// claimHeader returns the value that a proxy gives one of [Mesh].ClaimHeaders.
func (e *requestEvaluator) claimHeader(name string) (string, bool) {
	claims := e.lookupMetadata(&MetadataIs{Filter: jwtFilter, Path: []string{jwtPayloadKey}}).GetStructValue()
	if claims == nil {
		return "", false
	}
	return e.policySet.mesh.HeaderFromClaims(name, claims.AsMap())
}

// checkIdentity hides the client's identity if the request has none, or one that a proxy of
// the mesh would not accept.
func (e *requestEvaluator) checkIdentity() {
	identity, ok := e.filterState(PeerPrincipal)
	if !ok {
		e.hidesIdentity = e.request.Peer == nil
		return
	}
	domain, _, _ := strings.Cut(strings.TrimPrefix(identity, istioname.Scheme), "/")
	for _, known := range e.policySet.mesh.TrustDomains {
		if known == domain || matchesDomainPattern(known, domain) {
			return
		}
	}
	e.hidesIdentity = true
	e.hasForeignIdentity = true
}

func matchesDomainPattern(pattern, domain string) bool {
	prefix, suffix, isPattern := strings.Cut(pattern, "*")
	return isPattern && strings.HasPrefix(domain, prefix) && strings.HasSuffix(domain, suffix)
}
