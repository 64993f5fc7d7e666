package authz

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/types/known/structpb"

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

// checkToken returns the denial of r by the RequestAuthentications of c, if any.
func (c Chain) checkToken(r *Request) *TokenRejection {
	var checked *setup.Mesh
	for i := range c {
		s := cmp.Or(c[i].Enforced, c[i].Shadow)
		if s == nil || !s.authenticates() || s.config().Mesh == checked || !r.HTTP {
			continue
		}
		checked = s.config().Mesh
		if result := checked.Authenticate(r.tokenRequest()); result.Status != 0 {
			return &TokenRejection{Status: result.Status, Reason: result.Reason}
		}
	}
	return nil
}

func (t *TokenRejection) verdict() Verdict {
	return Verdict{Decision: Decision{Action: Deny}, Stage: -1, Token: t}
}

// authenticates reports whether s stands in for a proxy that has RequestAuthentications.
func (s *PolicySet) authenticates() bool {
	mesh := s.config().Mesh
	return mesh != nil && mesh.Authenticate != nil
}

func (r *Request) tokenRequest() setup.TokenRequest {
	t := setup.TokenRequest{Method: r.Method, Path: r.Path, Headers: r.Headers}
	if r.Metadata == nil || r.ClaimsUnknown {
		return t
	}
	if token, ok := r.Metadata.(setup.Token); ok {
		t.Claims = token.TokenClaims()
	} else if payload := r.Metadata.Metadata(DynamicMetadata, jwtFilter).GetFields()[jwtPayloadKey]; payload != nil {
		t.Claims = payload.GetStructValue().AsMap()
	}
	return t
}

// authenticate returns the result of the RequestAuthentications, which the set must have.
func (e *requestEvaluator) authenticate() *setup.Authentication {
	if e.authentication == nil {
		e.authentication = new(e.policySet.config().Mesh.Authenticate(e.request.tokenRequest()))
	}
	return e.authentication
}

// isClaimHeader reports whether a proxy fills the named header from a token.
func (e *requestEvaluator) isClaimHeader(name string) bool {
	mesh := e.policySet.config().Mesh
	return mesh != nil && slices.Contains(mesh.ClaimHeaders, name)
}

// authenticatedClaim returns the value v, which c tests, as a JWT filter passes it on.
func (e *requestEvaluator) authenticatedClaim(c *MetadataIs, v *structpb.Value) *structpb.Value {
	result := e.authenticate()
	if result.IgnoresToken {
		return nil
	}
	if len(c.Path) == 2 && slices.Contains(result.SpaceDelimitedClaims, c.claim()) {
		return splitAtSpaces(v)
	}
	return v
}
