package setup

import "sync/atomic"

// A Mesh describes what a proxy would do to a request before it evaluates policies.
// The sets of one load share it. It is safe for concurrent use.
type Mesh struct {
	// TrustDomains lists the trust domains whose certificates a proxy accepts. A name may
	// start or end with "*". The identity of any other client is unknown.
	TrustDomains []string

	// Authenticate applies the RequestAuthentications to a request whose token the program
	// has verified, and fills in a zero result. It is nil if there are none.
	Authenticate func(t TokenRequest, result *Authentication)
	// JWTRules is the *authn.Rules with which a server verifies tokens itself, or nil. That
	// package imports this one.
	JWTRules any
	// Verifiers is the *authn.Verifiers that all loads of one watcher share.
	Verifiers any
	// ClaimHeaders lists, in lowercase, the headers that a proxy fills from a token.
	ClaimHeaders []string

	// Policies is the []istio.Policy that applies. That package imports this one.
	Policies any
	// MissingFacts holds the facts.Set that a server which enforces the policies has
	// no option for. All loads of one watcher share it.
	MissingFacts *atomic.Uint32
	// HasClaimsOption is true if such a server verifies tokens with its own code. It is
	// shared in the same way.
	HasClaimsOption *atomic.Bool
}
