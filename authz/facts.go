package authz

import (
	"slices"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/internal/facts"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
)

// adviceFor says how to supply a single fact to [Chain.Decide].
func adviceFor(fact facts.Set) string {
	return map[facts.Set]string{
		facts.Method:      "the method is unknown: set Request.Method",
		facts.Scheme:      "the scheme is unknown: set Request.Scheme",
		facts.Host:        "the host is unknown: set Request.Authority",
		facts.Path:        "the path is unknown: set Request.Path",
		facts.Headers:     "the headers are unknown: call Request.SetHeaders, with nil if there are none",
		facts.Identity:    "the client's identity is unknown: call Request.SetIdentity",
		facts.TrustDomain: "the client's trust domain is unknown: if it is yours, set policyfile.Options.TrustDomain",
		facts.Claims:      "the claims are unknown: call Request.SetClaims, with nil if there is no token",
		facts.SourceIP:    "the client's address is unknown: set Request.SourceIP",
		facts.RemoteIP:    "the original client's address is unknown: set Request.RemoteIP",
		facts.ServicePort: "the Service's port is unknown: set Request.Destination",
		facts.ServiceIP:   "the Service's address is unknown: set Request.Destination",
		facts.PodAddress:  "the pod's address or port is unknown: set Request.PodDestination",
	}[fact]
}

// Facts returns the facts that the policies of s test. A nil set tests none.
func (s *PolicySet) Facts() facts.Set {
	if s == nil {
		return 0
	}
	return s.adjustFacts(s.facts)
}

// adjustFacts returns the result of factsOf with the settings of s.
func (s *PolicySet) adjustFacts(f facts.Set) facts.Set {
	if destination := facts.ServicePort | facts.ServiceIP; s.config().IsAtPod && f&destination != 0 {
		f = f&^destination | facts.PodAddress
	}
	mesh := s.config().Mesh
	if mesh != nil && f&facts.Headers != 0 && slices.ContainsFunc(mesh.ClaimHeaders, s.testsHeader) {
		f |= facts.Claims
	}
	return f
}

func (s *PolicySet) testsHeader(name string) bool {
	_, found := slices.BinarySearch(s.headerNames, name)
	return found
}

// factsOf returns the facts that c tests, and adds its headers to s.headerNames.
func (s *PolicySet) factsOf(c Clause) (f facts.Set) {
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
		return facts.Path
	case *Authenticated, *Certificate:
		return facts.Identity | facts.TrustDomain
	case *FilterStateIs:
		if c.Key == PeerPrincipal {
			return facts.Identity | facts.TrustDomain
		}
	case *MetadataIs:
		if c.Filter == jwtFilter {
			return facts.Claims
		}
	case *DestinationPort:
		return facts.ServicePort
	case *IP:
		return factOfAddress(c.Of)
	case *AddressText:
		if c.Port {
			return facts.ServicePort
		}
		return factOfAddress(c.Of)
	}
	return f
}

func factOfHeader(name string) facts.Set {
	switch name {
	case ":method":
		return facts.Method
	case ":authority", "host":
		return facts.Host
	case ":path":
		return facts.Path
	case ":scheme":
		return facts.Scheme
	}
	return facts.Headers
}

func factOfAddress(of Address) facts.Set {
	return [...]facts.Set{
		SourceIP:       facts.SourceIP,
		DirectRemoteIP: facts.SourceIP,
		RemoteIP:       facts.RemoteIP,
		DestinationIP:  facts.ServiceIP,
	}[of]
}

// unknownFactsAt returns the unknown facts that the policy at the given position tests. If
// the position is past the last policy, it covers all of them.
func (e *requestEvaluator) unknownFactsAt(position int) (unknown facts.Set) {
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
func (e *requestEvaluator) isUnknown(fact facts.Set) bool {
	r := e.request
	needsHTTPFacts := r.HTTP && e.policySet.config().RequiresFacts
	switch fact {
	case facts.Method:
		return needsHTTPFacts && r.Method == ""
	case facts.Scheme:
		return needsHTTPFacts && r.Scheme == "" && r.Method != "CONNECT"
	case facts.Host:
		// A proxy has parsed the request, and accepts an empty Host header.
		isFromProxy := r.PathNormalized && e.policySet.config().Mesh == nil
		return needsHTTPFacts && r.Authority == "" && !isFromProxy
	case facts.Path:
		return e.lacksPath()
	case facts.Headers:
		return needsHTTPFacts && r.Headers == nil
	case facts.Claims:
		if e.token != nil {
			return e.token.ClaimsUnknown
		}
		return (needsHTTPFacts && r.Metadata == nil) || (r.HTTP && r.ClaimsUnknown)
	case facts.Identity:
		_, hasIdentity := e.filterState(PeerPrincipal)
		return !hasIdentity && e.identityUndetermined() && !e.hasForeignIdentity
	case facts.TrustDomain:
		return e.hasForeignIdentity
	case facts.SourceIP:
		return !e.directRemoteIP().IsValid()
	case facts.RemoteIP:
		return !e.remoteIP().IsValid()
	case facts.ServicePort:
		return !e.hasPort()
	case facts.ServiceIP:
		return !e.destination().Addr().IsValid()
	case facts.PodAddress:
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
		return e.isUnknown(facts.Claims)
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
