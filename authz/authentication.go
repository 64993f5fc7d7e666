package authz

import (
	"cmp"
	"slices"
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// This file applies the RequestAuthentications of a chain from package policyfile. In a
// proxy, the JWT filter has done that before the policies see a request.

// A TokenRejection says why RequestAuthentications reject a request.
type TokenRejection struct {
	// Status is the HTTP status that a waypoint sends: 403 for a token with another
	// audience, and otherwise 401.
	Status int `json:"status"`
	// Reason may quote the token's issuer and audience.
	Reason string `json:"reason"`
}

// authentications is the part of a [Request] that holds their results. It is set only in
// copies, and in the requests of the middleware and the interceptors.
type authentications = setup.Authentications

// An authenticatedRequest is a copy of a request that holds the results of the
// RequestAuthentications of a chain.
type authenticatedRequest struct {
	request   Request
	rejection *TokenRejection

	firstResult setup.Authentication // most chains have no other
	pool        *sync.Pool
}

// authenticate applies the RequestAuthentications of c to r. It returns nil if there are none,
// or if r already holds their results, which then accept it.
func (c Chain) authenticate(r *Request) (a *authenticatedRequest) {
	for i := range c {
		s := cmp.Or(c[i].Enforced, c[i].Shadow)
		if s == nil || !s.authenticates(r) || setup.AuthenticationOf(r, s.config().Mesh) != nil {
			continue
		}
		var result *setup.Authentication
		if a == nil {
			a = s.authenticatedRequestPool.Get().(*authenticatedRequest)
			a.pool = &s.authenticatedRequestPool
			a.request = *r
			r = &a.request
			result = &a.firstResult
		} else {
			result = new(setup.Authentication)
		}
		s.authenticate(r, result)
		if result.Status != 0 && a.rejection == nil {
			a.rejection = &TokenRejection{Status: result.Status, Reason: result.Reason}
		}
	}
	return a
}

// release returns a to its pool, dropping its references to the request.
func (a *authenticatedRequest) release() {
	pool := a.pool
	*a = authenticatedRequest{}
	pool.Put(a)
}

func (t *TokenRejection) verdict() Verdict {
	return Verdict{Decision: Decision{Action: Deny}, Stage: -1, Token: t}
}

// authenticates reports whether s stands in for a proxy whose RequestAuthentications apply to r.
func (s *PolicySet) authenticates(r *Request) bool {
	mesh := s.config().Mesh
	return mesh != nil && mesh.Authenticate != nil && r.HTTP
}

// authenticate applies the RequestAuthentications, which s must have, to the copy r. It stores
// their outcome in result, and adds that to r.
func (s *PolicySet) authenticate(r *Request, result *setup.Authentication) {
	t := setup.TokenRequest{Method: r.Method, Path: r.Path, Headers: r.Headers}
	t.ClaimsUnknown = r.Metadata == nil || r.ClaimsUnknown
	if !t.ClaimsUnknown {
		t.Token = tokenIn(r.Metadata)
	}
	mesh := s.config().Mesh
	mesh.Authenticate(t, result)
	setup.AddAuthentication(&r.authentications, mesh, result)
}

// tokenIn returns the token in m, or nil if there is none.
func tokenIn(m Metadata) *setup.Token {
	if holder, ok := m.(setup.TokenHolder); ok {
		return holder.Token()
	}
	payload := m.Metadata(DynamicMetadata, jwtFilter).GetFields()[jwtPayloadKey]
	if payload == nil {
		return nil
	}
	claims := payload.GetStructValue()
	return setup.NewToken(claims.AsMap(), claims)
}

// useToken makes e evaluate its request as the JWT filter passes it on.
func (e *requestEvaluator) useToken() {
	r := e.request
	a := setup.AuthenticationOf(r, e.policySet.config().Mesh)
	if a == nil { // The set is used without its chain.
		r = new(*r)
		a = new(setup.Authentication)
		e.policySet.authenticate(r, a)
	}
	e.token = &a.AtWaypoint
	if e.policySet.config().IsAtPod {
		e.token = &a.AtPod
	}
	if e.token.QueryChanged {
		path, _, _ := strings.Cut(r.Path, "?")
		r = new(*r)
		r.Path = path + e.token.Query
	}
	e.request = r
}

// isClaimHeader reports whether a proxy fills the named header from a token.
func (e *requestEvaluator) isClaimHeader(name string) bool {
	return e.token != nil && slices.Contains(e.policySet.config().Mesh.ClaimHeaders, name)
}
