package guard

import (
	"context"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// Reject returns the decision for a request that is rejected for the given reason before its
// token and the policies are looked at. identity is as for [SetPeerIdentity], and is left out
// if that fails.
func (p *Policies) Reject(ctx context.Context, identity, reason string) Decision {
	d := Decision{Reason: reason}
	var r authz.Request
	if SetPeerIdentity(&r, identity) == nil {
		d.caller.Identity = r.FilterState
		d.caller.TrustDomain = trustDomainOf(p.Current(ctx))
	}
	return d
}

// trustDomainOf returns the trust domain of the identities that are given without one.
func trustDomainOf(chain authz.Chain) string {
	if first := firstSet(chain); first != nil {
		return setup.Of(first).TrustDomain
	}
	return ""
}

// Overrule turns d into the given rejection. The caller stays.
func (d *Decision) Overrule(rejection *setup.Authentication) {
	*d = Decision{Reason: rejection.Reason, TokenRejection: rejection, caller: d.caller}
}

// HasCaller reports whether the request has a verified identity or token.
func (d *Decision) HasCaller() bool { return d.caller.Identity != nil || d.caller.Token != nil }

// Context returns the context for the hooks, and for the handler of an allowed request.
func (d *Decision) Context(ctx context.Context) context.Context {
	if !d.HasCaller() {
		return ctx
	}
	caller := d.caller
	if caller.Token == nil {
		// An outer middleware may have verified the token and removed it.
		if outer, ok := ctx.Value(setup.CallerKey{}).(*setup.Caller); ok {
			caller.Token = outer.Token
		}
	}
	return context.WithValue(ctx, setup.CallerKey{}, &caller)
}
