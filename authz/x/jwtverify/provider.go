package jwtverify

import (
	"cmp"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
)

// A Provider defines which tokens are valid and how their claims are exposed. It
// is a compiled JwtProvider.
type Provider struct {
	Issuer            string // empty allows any issuer
	Audiences         jwtrule.Audiences
	MatchSubject      func(string) bool // nil allows any subject
	ClockSkewSeconds  uint64
	RequireExpiration bool
	MaxLifetime       time.Duration // limits the remaining lifetime; 0 means no limit
	Locations         []jwtrule.Location

	// At most one of these is set. Without keys, every token is invalid.
	LocalKeys  *KeySet
	RemoteKeys *RemoteKeys

	ForwardToken         bool
	Output               jwtrule.Output
	SpaceDelimitedClaims []string
	ClearRouteCache      bool
	// These are the metadata keys for a token's payload and header, and for the
	// status of an invalid token. Each is empty if that is not stored.
	PayloadKey, HeaderKey, FailedStatusKey string

	// These fields are set by NewFilter.
	id        uint64
	locations tokenLocations
}

// A VerifiedToken is a token with a valid signature, together with the headers
// and metadata derived from it. It is shared between requests and must not be
// modified.
type VerifiedToken struct {
	// OutputHeaders holds alternating names and values.
	OutputHeaders []string
	// Payload holds the claims as policies see them, and Header the token's
	// header. Each is nil unless the provider has a metadata key for it.
	Payload, Header *structpb.Value

	registeredClaims
	rawToken      string
	verifyingKeys *KeySet
	invalidHeader string // header with an illegal value, if any

	// cache holds the token, or has held it, for the provider with this ID.
	cache      *tokenCache
	providerID uint64
	sizeBytes  int // guarded by cache.mu once the token is in the cache

	// decodedClaims is nil until Claims is first called.
	decodedClaims atomic.Pointer[map[string]any]
}

// verifyToken verifies the extracted token f for the request that v describes,
// using the token cache if possible. If audiences is non-nil, it replaces the
// provider's audiences. The returned token is nil unless the status is
// StatusValid.
func (p *Provider) verifyToken(
	v *verification, f *extractedToken, audiences jwtrule.Audiences,
) (*VerifiedToken, Status) {
	if len(f.rawToken) > jwtrule.MaxTokenBytes {
		return nil, StatusTooLarge // before each provider hashes and copies it
	}
	cache := v.filter.cache
	a := cache.tokens.get(p.id, f.rawToken)
	if counters := v.filter.counters; counters != nil {
		counters.CountCacheLookup(a != nil)
	}
	// Clone the string, because it may stay in the cache for long and is a slice of
	// a larger buffer.
	parse := func() (*parsedToken, Status) { return parseToken(strings.Clone(f.rawToken)) }
	var t *parsedToken
	var s Status
	claims := v.knownClaims(p, f.rawToken, a)
	if claims == nil {
		if t, s = parse(); s != StatusValid {
			return nil, s
		}
		claims = &t.registeredClaims
	}
	v.lastClaims = claims
	v.lastText = f.rawToken
	if s := p.validateClaims(v, f, claims, audiences); s != StatusValid {
		return nil, s
	}

	set, s := p.currentKeys(v)
	if s != StatusValid {
		return nil, s
	}
	if a != nil && a.verifyingKeys == set {
		return a, StatusValid
	}
	if t == nil { // known, but not verified with these keys
		if t, s = parse(); s != StatusValid {
			return nil, s
		}
	}
	if s = set.verifySignature(t); s == StatusUnknownKey && p.RemoteKeys != nil {
		if set, s = p.refetchKeys(v, set); s == StatusValid {
			s = set.verifySignature(t)
		}
	}
	if s != StatusValid {
		if set != nil {
			v.keysFailure = cmp.Or(set.DescribeIstiodFetchFailure(), v.keysFailure)
		}
		return nil, s
	}

	if p.RemoteKeys != nil { // NewFilter checks local keys
		cache.warnShortSecret(p.Issuer, set)
	}
	a = p.newVerifiedToken(t, set)
	a.cache = &cache.tokens
	a.providerID = p.id
	cache.tokens.put(p.id, a)
	return a, StatusValid
}

// knownClaims returns the claims of the token text if they are available without
// parsing it, and otherwise nil. cached is the token's cache entry for p, or nil.
// Providers that share a location all see each token, and only one has verified it.
func (v *verification) knownClaims(p *Provider, text string, cached *VerifiedToken) *registeredClaims {
	if cached != nil {
		return &cached.registeredClaims
	}
	if v.lastClaims != nil && v.lastText == text {
		return v.lastClaims
	}
	for _, other := range v.filter.providers {
		if other == p {
			continue
		}
		if t := v.filter.cache.tokens.get(other.id, text); t != nil {
			return &t.registeredClaims
		}
	}
	return nil
}

// validateClaims checks the JWT claims t (issuer, validity period, audience and
// subject) against the provider's settings. It runs each time a token is used,
// even if the token's signature check is cached. A non-nil audiences argument
// overrides the provider's list of allowed audiences.
func (p *Provider) validateClaims(
	v *verification, f *extractedToken, t *registeredClaims, audiences jwtrule.Audiences,
) Status {
	if !f.allowsIssuer(t.issuer) {
		return StatusUnknownIssuer
	}
	now := uint64(max(v.now.Unix(), 0))
	if s := t.checkValidityPeriod(now, p.ClockSkewSeconds); s != StatusValid {
		return s
	}
	if audiences == nil {
		audiences = p.Audiences
	}
	switch {
	case !audiences.Accept(t.audiences):
		return StatusWrongAudience
	case p.MatchSubject != nil && !p.MatchSubject(t.subject):
		return StatusVerificationFailed
	case p.RequireExpiration && !t.hasExpiry:
		return StatusVerificationFailed
	case p.MaxLifetime > 0 && t.expiresAt > now && t.expiresAt-now >= uint64(p.MaxLifetime/time.Second):
		return StatusVerificationFailed
	case f.ambiguous && p.ForwardToken:
		return StatusMultipleTokens
	}
	return StatusValid
}

func (p *Provider) currentKeys(v *verification) (*KeySet, Status) {
	if p.RemoteKeys == nil {
		if p.LocalKeys == nil {
			return nil, StatusNoValidKeys
		}
		return p.LocalKeys, StatusValid
	}
	set, err := p.RemoteKeys.current(v)
	if err != nil {
		v.keysFailure = p.RemoteKeys.source.FailureReason
	}
	return set, v.recordFetchResult(err)
}

// refetchKeys returns a JWKS that is newer than the given one, and fetches it
// if the limits on refetching permit. It returns StatusUnknownKey if no newer
// JWKS is available.
func (p *Provider) refetchKeys(v *verification, set *KeySet) (*KeySet, Status) {
	newer, err := p.RemoteKeys.refetch(v, set)
	if err == nil && newer == nil {
		return nil, StatusUnknownKey
	}
	return newer, v.recordFetchResult(err)
}

// recordFetchResult converts the error of a JWKS fetch to a status. It also
// records in v whether the client disconnected during the fetch.
func (v *verification) recordFetchResult(err error) Status {
	if err == nil {
		return StatusValid
	}
	v.Aborted = v.Aborted || errors.Is(err, errAborted)
	return StatusJWKSFetchFailed
}

// newVerifiedToken builds the cache entry for the JWT t after its signature has
// been verified with the JWKS in set. The entry holds the request headers and
// dynamic metadata derived from the token's claims, and an estimate of its own
// size.
func (p *Provider) newVerifiedToken(t *parsedToken, set *KeySet) *VerifiedToken {
	a := &VerifiedToken{registeredClaims: t.registeredClaims, rawToken: t.rawToken, verifyingKeys: set}
	a.OutputHeaders, a.invalidHeader = p.Output.Headers(t.claims, t.encodedPayload)
	a.sizeBytes = tokenOverheadBytes + len(t.rawToken)
	for _, h := range a.OutputHeaders {
		a.sizeBytes += len(h)
	}
	if p.PayloadKey != "" {
		a.Payload = structpb.NewStructValue(jwtrule.SplitClaims(t.claims, p.SpaceDelimitedClaims))
		a.sizeBytes += estimateValueSize(a.Payload)
	}
	if p.HeaderKey != "" {
		a.Header = structpb.NewStructValue(t.header)
		a.sizeBytes += estimateValueSize(a.Header)
	}
	return a
}

// addClaimsToRequest copies the claims of a verified JWT into the request.
// Unless the provider forwards tokens, it also removes the JWT from the request.
// f describes where in the request the JWT was found.
func (p *Provider) addClaimsToRequest(v *verification, f *extractedToken, a *VerifiedToken) {
	v.InvalidHeader = cmp.Or(v.InvalidHeader, a.invalidHeader)
	for i := 0; i < len(a.OutputHeaders); i += 2 {
		v.request.AddHeader(a.OutputHeaders[i], a.OutputHeaders[i+1])
	}
	if !p.ForwardToken {
		f.Remove(v.request)
	}
	v.request.Accept(p, a)
}
