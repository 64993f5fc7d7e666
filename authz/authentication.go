package authz

import (
	"cmp"
	"slices"
	"strings"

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

// authenticate returns r, or a copy that holds the result of the RequestAuthentications of c.
// It also returns their denial, if any.
func (c Chain) authenticate(r *Request) (_ *Request, rejection *TokenRejection) {
	for i := range c {
		s := cmp.Or(c[i].Enforced, c[i].Shadow)
		if s == nil || !s.authenticates(r) {
			continue
		}
		var a *setup.Authentication
		if r, a = s.authenticate(r); a.Status != 0 && rejection == nil {
			rejection = &TokenRejection{Status: a.Status, Reason: a.Reason}
		}
	}
	return r, rejection
}

func (t *TokenRejection) verdict() Verdict {
	return Verdict{Decision: Decision{Action: Deny}, Stage: -1, Token: t}
}

// authenticates reports whether s stands in for a proxy whose RequestAuthentications apply to r.
func (s *PolicySet) authenticates(r *Request) bool {
	mesh := s.config().Mesh
	return mesh != nil && mesh.Authenticate != nil && r.HTTP
}

// authenticate returns the result of the RequestAuthentications, which s must have, and r
// or a copy that holds it.
func (s *PolicySet) authenticate(r *Request) (*Request, *setup.Authentication) {
	mesh := s.config().Mesh
	if a := setup.AuthenticationOf(r, mesh); a != nil {
		return r, a
	}
	t := setup.TokenRequest{Method: r.Method, Path: r.Path, Headers: r.Headers}
	t.ClaimsUnknown = r.Metadata == nil || r.ClaimsUnknown
	if !t.ClaimsUnknown {
		t.Token = tokenIn(r.Metadata)
	}
	a := mesh.Authenticate(t)
	r = new(*r)
	setup.AddAuthentication(r, mesh, a)
	return r, a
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
	return &setup.Token{Given: claims.AsMap(), Converted: claims, Payload: payload}
}

// useToken makes e evaluate its request as the JWT filter passes it on.
func (e *requestEvaluator) useToken() {
	r, a := e.policySet.authenticate(e.request)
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
