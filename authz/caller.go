package authz

import (
	"context"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// A Caller describes who sent a request, as far as that has been verified.
type Caller struct {
	// Identity is the SPIFFE ID of the client's workload, such as
	// spiffe://cluster.local/ns/shop/sa/web. It is empty if the client has none.
	Identity string
	// Claims holds the claims of the request's token, or nil if it has none. If the
	// request has several tokens, it is the one that the policies saw.
	//
	// The values are those of package encoding/json, and no claim is split at its
	// spaces. So that no ID is rounded, an integer beyond 2^53 is a json.Number
	// instead of a float64. With the option Claims, this is the map that its function
	// returned.
	Claims map[string]any
}

// CallerFromContext returns the caller of a request that the middleware of package
// httpauthz or an interceptor of package grpcauthz has allowed. Pass the context of the
// HTTP request, the unary call or the stream. For any other context, the result is zero. In a
// handler's unit test, use authztest.WithCaller.
//
// The hooks OnDecision and WriteDenial get the caller of a denied request too. It has no
// claims if the token was not accepted, or if the request was rejected as malformed.
//
// Each call returns a new copy of a verified token's claims, which you may change.
func CallerFromContext(ctx context.Context) Caller {
	var caller Caller
	c, ok := ctx.Value(setup.CallerKey{}).(*setup.Caller)
	if !ok {
		return caller
	}
	if c.Identity != nil {
		r := &Request{FilterState: c.Identity}
		if c.TrustDomain != "" {
			r = r.inTrustDomain(c.TrustDomain)
		}
		caller.Identity, _ = r.FilterState.FilterState(PeerPrincipal)
	}
	if c.Token != nil {
		caller.Claims = c.Token.Claims()
	}
	return caller
}
