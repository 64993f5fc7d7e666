// Package jwtverify is the core of Envoy's JWT filter. It finds a request's
// tokens, verifies them, and applies their claims to the request. The proxy's
// filter and the policy library both run it, each with its own type of request
// and its own way to fetch keys. Package jwtxds compiles its configuration.
//
// A token must be in one of its provider's locations and be signed by one of the
// provider's keys. It must also have the provider's issuer and audience, and be
// valid at the time of the request.
//
// Verified tokens are kept in a [Cache] of limited size. The time claims of a
// cached token are checked on every use, and the token is verified again when
// its provider's keys change.
//
// The package parses tokens and keys itself, because go-jose rejects those of
// real issuers: padded base64 from AWS load balancers, EC coordinates without
// leading zeros from older Keycloak, and short HMAC secrets.
//
// The API of this package may change in any release.
package jwtverify

import (
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// A Request is an HTTP request that is being verified.
type Request interface {
	jwtrule.Request
	// Accept is called for each valid token, after its headers have been added.
	Accept(p *Provider, t *VerifiedToken)
	// RecordFailure is called when p finds an invalid token, or none.
	RecordFailure(p *Provider, s Status)
	// Wait waits until done is closed. It returns false if the client leaves first.
	Wait(done <-chan struct{}) bool
}

// Counters count the work of a [Filter]. They must be safe for concurrent use.
type Counters interface {
	CountCacheLookup(hit bool)
	// CountFetch counts a fetch of keys that a request has started.
	CountFetch(succeeded bool)
}

// A Filter verifies the tokens of a set of providers. It is safe for concurrent
// use.
type Filter struct {
	providers     []*Provider
	locations     tokenLocations
	outputHeaders []string
	cache         *Cache
	counters      Counters // may be nil
}

// NewFilter returns a filter for providers, which must be in the order of their
// names. They then belong to the filter, and must not be changed. counters may be
// nil.
func NewFilter(providers []*Provider, cache *Cache, counters Counters) *Filter {
	f := &Filter{providers: providers, locations: newTokenLocations(providers...), cache: cache, counters: counters}
	for _, p := range providers {
		p.id = cache.lastProviderID.Add(1)
		p.locations = newTokenLocations(p)
		f.outputHeaders = append(f.outputHeaders, p.Output.HeaderNames()...)
		if p.LocalKeys != nil {
			cache.warnShortSecret(p.Issuer, p.LocalKeys)
		}
	}
	slices.Sort(f.outputHeaders)
	f.outputHeaders = slices.Compact(f.outputHeaders)
	return f
}

// RemoveOutputHeaders removes the headers that only tokens may set. Call it for
// every request, even one that needs no token.
func (f *Filter) RemoveOutputHeaders(r jwtrule.Request) {
	for _, name := range f.outputHeaders {
		r.DelHeader(name)
	}
}

// TokenParams returns the names of the query parameters that may hold a token.
func (f *Filter) TokenParams() (names []string) {
	for _, l := range f.locations {
		if l.Kind == jwtrule.Param {
			names = append(names, l.Name)
		}
	}
	return names
}

// soleProvider returns the filter's provider, or nil unless it has exactly one.
func (f *Filter) soleProvider() *Provider {
	if len(f.providers) != 1 {
		return nil
	}
	return f.providers[0]
}

// A Result is the outcome of verifying a request.
type Result struct {
	Status Status
	// Aborted is true if the client left while the request waited for keys.
	Aborted bool
	// InvalidHeader names a header that cannot be set, because a claim of a valid
	// token is not a legal header value. The request must then be rejected, even
	// if Status is StatusValid.
	InvalidHeader string

	// lastClaims holds the unverified claims of the most recently checked token.
	// It is nil if no token could be parsed.
	lastClaims *registeredClaims
	// keysFailure describes why the keys for a token could not be fetched. It is
	// empty if keys were available.
	keysFailure string
}

// A verification holds the state of one call of [Filter.Verify].
type verification struct {
	Result
	filter   *Filter
	request  Request
	now      time.Time
	lastText string // the token that lastClaims is from
}

// Verify checks the tokens of r against a requirement, which must name only the
// providers of f. It adds the output headers of each valid token to r, and
// removes the token unless its provider forwards it. It does not allocate if r
// has no token, or only cached ones in its headers.
func (f *Filter) Verify(r Request, requirement *Requirement, now time.Time) Result {
	v := verification{filter: f, request: r, now: now}
	v.Status = requirement.evaluate(&v)
	return v.Result
}
