package setup

import "sync/atomic"

// A Mesh describes what a proxy would do to a request before it evaluates policies.
// The sets of one load share it. It is safe for concurrent use.
type Mesh struct {
	// TrustDomains lists the trust domains whose certificates a proxy accepts. A name may
	// start or end with "*". The identity of any other client is unknown.
	TrustDomains []string

	// Authenticate applies the RequestAuthentications. It is nil if there are none.
	Authenticate func(TokenRequest) Authentication
	// ClaimHeaders lists, in lowercase, the headers that a proxy fills from a token.
	ClaimHeaders []string

	// Policies is the []istio.Policy that applies. That package imports this one.
	Policies any
	// MissingFacts holds the authz.Facts that a server which enforces the policies has
	// no option for. All loads of one watcher share it.
	MissingFacts *atomic.Uint32
}

// A TokenRequest holds the parts of an HTTP request that RequestAuthentications read.
type TokenRequest struct {
	Method, Path string
	Headers      Headers        // may be nil
	Claims       map[string]any // of the verified token, or nil
}

// Headers is authz.Headers.
type Headers interface {
	Header(name string, i int) (value string, ok bool)
}

// An Authentication is the result of applying RequestAuthentications to a request.
type Authentication struct {
	// Status is 401 or 403 if the request is rejected for the given Reason, and otherwise 0.
	Status int
	Reason string

	// IgnoresToken is true if policies do not see the claims.
	IgnoresToken bool
	// SpaceDelimitedClaims names the further claims that policies see as lists.
	SpaceDelimitedClaims []string
	// Headers has the values of those [Mesh].ClaimHeaders that the token fills.
	Headers map[string]string
}

// A Token is the metadata that authz.Request.SetClaims creates.
type Token interface {
	// TokenClaims returns the claims before any was split, as JSON values. It returns
	// nil if there is no token.
	TokenClaims() map[string]any
}
