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
	// FactTrustDomain is unknown for a client outside the trust domains of the mesh.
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
		FactTrustDomain: "the client's trust domain is unknown: if it is yours, set policyfile.Options.TrustDomain",
		FactClaims:      "the claims are unknown: call Request.SetClaims, with nil if there is no token",
		FactSourceIP:    "the client's address is unknown: set Request.SourceIP",
		FactRemoteIP:    "the original client's address is unknown: set Request.RemoteIP",
		FactServicePort: "the Service's port is unknown: set Request.Destination",
		FactServiceIP:   "the Service's address is unknown: set Request.Destination",
		FactPodAddress:  "the pod's address or port is unknown: set Request.PodDestination",
	}[f]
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
	if destination := FactServicePort | FactServiceIP; s.config().IsAtPod && f&destination != 0 {
		f = f&^destination | FactPodAddress
	}
	mesh := s.config().Mesh
	if mesh != nil && f&FactHeaders != 0 && slices.ContainsFunc(mesh.ClaimHeaders, s.testsHeader) {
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
	needsHTTPFacts := r.HTTP && e.policySet.config().RequiresFacts
	switch fact {
	case FactMethod:
		return needsHTTPFacts && r.Method == ""
	case FactScheme:
		return needsHTTPFacts && r.Scheme == "" && r.Method != "CONNECT"
	case FactHost:
		// A proxy has parsed the request, and accepts an empty Host header.
		isFromProxy := r.PathNormalized && e.policySet.config().Mesh == nil
		return needsHTTPFacts && r.Authority == "" && !isFromProxy
	case FactPath:
		return e.lacksPath()
	case FactHeaders:
		return needsHTTPFacts && r.Headers == nil
	case FactClaims:
		if e.token != nil {
			return e.token.ClaimsUnknown
		}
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
	return e.policySet.config().RequiresFacts && r.HTTP && r.Path == "" && r.Method != "CONNECT"
}

// isUnknownHeader reports whether the value of the named header or pseudo-header is unknown.
func (e *requestEvaluator) isUnknownHeader(name string) bool {
	if e.isClaimHeader(name) {
		return e.isUnknown(FactClaims)
	}
	return e.isUnknown(factOfHeader(name))
}

// checkIdentity hides the client's identity if the request has none, or one that a proxy of
// the mesh would not accept.
func (e *requestEvaluator) checkIdentity() {
	mesh := e.policySet.config().Mesh
	if mesh == nil { // A proxy always has filter state, even for a client without an identity.
		e.hidesIdentity = e.request.FilterState == nil && e.request.Peer == nil
		return
	}
	identity, ok := e.filterState(PeerPrincipal)
	if !ok {
		e.hidesIdentity = e.request.Peer == nil
		return
	}
	domain, _, _ := strings.Cut(strings.TrimPrefix(identity, istioname.Scheme), "/")
	for _, known := range mesh.TrustDomains {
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
