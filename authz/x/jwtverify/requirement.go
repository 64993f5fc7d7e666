package jwtverify

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// A RequirementKind identifies the type of a [Requirement].
type RequirementKind uint8

// These are the kinds of requirement.
const (
	RequireNothing RequirementKind = iota
	RequireOneProvider
	// RequireValidIfPresent is an allow_missing or allow_missing_or_failed
	// without other alternatives. It checks the tokens of all providers but
	// requires none.
	RequireValidIfPresent
	RequireAny
	RequireAll
)

// A Requirement says which tokens a request needs. It is a compiled
// JwtRequirement.
type Requirement struct {
	Kind      RequirementKind
	Provider  *Provider
	Audiences jwtrule.Audiences // overrides the provider's audiences
	Children  []Requirement
	// AllowMissing applies to RequireAny. AllowFailed applies to RequireAny and
	// to RequireValidIfPresent, which always allows a missing token.
	AllowMissing, AllowFailed bool
}

// evaluate returns StatusValid if the request of v meets the requirement.
// Otherwise it returns the failure status that Envoy would report.
func (r *Requirement) evaluate(v *verification) Status {
	switch r.Kind {
	case RequireOneProvider:
		return r.evaluateProvider(v)
	case RequireValidIfPresent:
		return r.verifyPresentTokens(v)
	case RequireAll:
		for i := range r.Children {
			if s := r.Children[i].evaluate(v); s != StatusValid {
				return s
			}
		}
	case RequireAny:
		return r.evaluateRequiresAny(v)
	}
	return StatusValid
}

// evaluateRequiresAny evaluates a requires_any, which succeeds if any child
// succeeds. If all children fail, it returns the most specific status. An
// invalid token takes precedence over an unknown issuer, which takes precedence
// over a missing token.
func (r *Requirement) evaluateRequiresAny(v *verification) Status {
	worst := StatusTokenMissing
	for i := range r.Children {
		s := r.Children[i].evaluate(v)
		if s == StatusValid || v.Aborted {
			return s
		}
		if (s != StatusTokenMissing && s != StatusUnknownIssuer) || worst == StatusTokenMissing {
			worst = s
		}
	}
	if r.AllowFailed || (r.AllowMissing && worst == StatusTokenMissing) {
		return StatusValid
	}
	return worst
}

// typicalMaxTokensPerRequest is the number of tokens per request that can be
// extracted without allocating. Requests rarely have more.
const typicalMaxTokensPerRequest = 4

// evaluateProvider requires a valid token from r.Provider. All tokens in the
// provider's locations must be valid, because the upstream might otherwise use
// an invalid one.
func (r *Requirement) evaluateProvider(v *verification) Status {
	p := r.Provider
	for _, name := range p.Output.HeaderNames() {
		v.request.DelHeader(name)
	}
	var list [typicalMaxTokensPerRequest]extractedToken
	tokens := p.locations.findTokens(v.request, list[:0])
	if len(tokens) == 0 {
		return v.recordFailure(v.filter.soleProvider(), StatusTokenMissing)
	}
	for i := range slices.Backward(tokens) {
		a, s := p.verifyToken(v, &tokens[i], r.Audiences)
		if s != StatusValid {
			return v.recordFailure(p, s)
		}
		p.addClaimsToRequest(v, &tokens[i], a)
	}
	return StatusValid
}

// verifyPresentTokens verifies the tokens that the request has in any
// provider's locations. It succeeds if there are no tokens.
func (r *Requirement) verifyPresentTokens(v *verification) Status {
	var list [typicalMaxTokensPerRequest]extractedToken
	tokens := v.filter.locations.findTokens(v.request, list[:0])
	if len(tokens) == 0 {
		return StatusValid
	}
	first := StatusValid
	for i := range slices.Backward(tokens) {
		p, s := v.filter.providerForToken(tokens[i].rawToken)
		if s == StatusValid {
			var a *VerifiedToken
			if a, s = p.verifyToken(v, &tokens[i], nil); s == StatusValid {
				p.addClaimsToRequest(v, &tokens[i], a)
				continue
			}
		}
		v.recordFailure(p, s)
		if first == StatusValid {
			first = s
		}
		if v.Aborted {
			return s
		}
	}
	if r.AllowFailed {
		return StatusValid
	}
	return first
}

// providerForToken parses the JWT in text and returns the provider configured
// for the token's issuer. If there is none, it returns the first provider, in
// name order, that has no issuer configured.
//
// If the token is malformed or no provider is found, the returned status is an
// error. The returned provider is then the filter's only provider, or nil if
// the filter does not have exactly one.
func (f *Filter) providerForToken(text string) (*Provider, Status) {
	t, s := parseToken(text)
	if s != StatusValid {
		return f.soleProvider(), s
	}
	var other *Provider
	for _, p := range f.providers {
		switch {
		case p.Issuer == t.issuer:
			return p, StatusValid
		case p.Issuer == "" && other == nil:
			other = p
		}
	}
	if other == nil {
		return f.soleProvider(), StatusUnknownIssuer
	}
	return other, StatusValid
}

// recordFailure reports s to the request unless p is nil, and returns s.
func (v *verification) recordFailure(p *Provider, s Status) Status {
	if p != nil {
		v.request.RecordFailure(p, s)
	}
	return s
}
