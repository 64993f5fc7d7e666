package grpcauthz_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
)

type streamIn struct {
	grpc.ServerStream
	ctx context.Context
}

func (s streamIn) Context() context.Context { return s.ctx }

func TestTokenDecidesCodeAndClaimHeaders(t *testing.T) {
	policies := loadPolicy(t, `{rules: [{}]}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop},
  spec: {jwtRules: [{issuer: a, audiences: [cart], outputClaimToHeaders: [{header: X-User, claim: sub}]}]}}`)
	for _, c := range []struct {
		name   string
		claims map[string]any
		err    error
		code   codes.Code
		user   string
	}{
		{name: "valid token", claims: map[string]any{"iss": "a", "aud": "cart", "sub": "bob"}, user: "bob"},
		{name: "no token"},
		{name: "expired token", err: errors.New("expired"), code: codes.Unauthenticated},
		{name: "other issuer", claims: map[string]any{"iss": "b", "aud": "cart"}, code: codes.Unauthenticated},
		{name: "other audience", claims: map[string]any{"iss": "a", "aud": "blog"}, code: codes.PermissionDenied},
	} {
		o := grpcauthz.Options{
			Log:    slog.New(slog.DiscardHandler),
			Claims: func(context.Context) (map[string]any, error) { return c.claims, c.err },
		}
		checkUser := func(ctx context.Context) {
			if user := strings.Join(metadata.ValueFromIncomingContext(ctx, "x-user"), ","); user != c.user {
				t.Errorf("%s: the handler sees the user %q, want %q", c.name, user, c.user)
			}
		}
		ctx := incomingContext(tcpPeer(nil), "x-user", "ann")
		_, unaryErr := o.UnaryServerInterceptor(policies)(ctx, nil, &grpc.UnaryServerInfo{FullMethod: cartAddMethod},
			func(ctx context.Context, _ any) (any, error) {
				checkUser(ctx)
				return "response", nil
			})
		info := &grpc.StreamServerInfo{FullMethod: cartAddMethod}
		streamErr := o.StreamServerInterceptor(policies)(nil, streamIn{ctx: ctx}, info,
			func(_ any, s grpc.ServerStream) error {
				checkUser(s.Context())
				return nil
			})
		if status.Code(unaryErr) != c.code || status.Code(streamErr) != c.code {
			t.Errorf("%s: errors %v and %v, want %v", c.name, unaryErr, streamErr, c.code)
		}
	}
}
