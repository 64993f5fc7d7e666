package authztest

import (
	"context"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/guard"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// WithCaller returns a copy of ctx for which [authz.CallerFromContext] returns caller. Use it
// to test a handler without policies or tokens. It replaces any caller in ctx, and neither
// checks nor copies the claims.
func WithCaller(ctx context.Context, caller authz.Caller) context.Context {
	return context.WithValue(ctx, setup.CallerKey{}, &setup.Caller{
		Identity: guard.PeerIdentityFilterState(caller.Identity),
		Token:    &setup.Token{Given: caller.Claims},
	})
}
