package grpcauthz_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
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

func TestInterceptorsVerifyTokens(t *testing.T) {
	issuer := testissuer.Shared()
	var fetches atomic.Int32
	keys := httptest.NewTestServer(t, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fetches.Add(1)
		fmt.Fprint(w, issuer.JWKS(t, "ES256"))
	}))
	policies := loadPolicy(t, `{rules: [{from: [{source: {requestPrincipals: ["a/*"]}}]}]}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop},
  spec: {jwtRules: [{issuer: a, jwksUri: "https://login.example/keys", audiences: [cart],
    outputClaimToHeaders: [{header: X-User, claim: sub}]}]}}`)
	const client = "spiffe://cluster.local/ns/web/sa/front"
	o := grpcauthz.Options{
		Log:        slog.New(slog.DiscardHandler),
		HTTPClient: keys.Client(),
		Identity:   func(context.Context) (string, error) { return client, nil },
	}
	if err := o.CheckKeys(t.Context(), policies); err != nil {
		t.Errorf("CheckKeys() = %v, want nil", err)
	}
	checkContext := func(ctx context.Context) {
		lines, _ := metadata.FromIncomingContext(ctx)
		caller := authz.CallerFromContext(ctx)
		got := fmt.Sprint(lines["x-user"], lines["authorization"], " ", caller.Identity, " ", caller.Claims["sub"])
		if want := "[bob] [] " + client + " bob"; got != want {
			t.Errorf("the handler sees %s, want %s", got, want)
		}
	}
	for token, want := range map[string]codes.Code{
		issuer.Sign(t, "ES256", `{"iss": "a", "aud": "cart", "sub": "bob"}`):                 codes.OK,
		issuer.Sign(t, "ES256", `{"iss": "a", "aud": "cart", "sub": "bob", "exp": 1}`):       codes.Unauthenticated,
		issuer.Sign(t, "HS256", `{"iss": "a", "aud": "cart", "sub": "bob"}`, "kid", "ES256"): codes.Unauthenticated,
		issuer.Sign(t, "ES256", `{"iss": "a", "aud": "blog", "sub": "bob"}`):                 codes.PermissionDenied,
		issuer.Sign(t, "ES256", `{"iss": "a", "aud": "cart", "sub": "b\nx: y"}`):             codes.Unavailable,
	} {
		ctx := incomingContext(tcpPeer(nil), "x-user", "ann", "authorization", "Bearer "+token)
		_, unaryErr := o.UnaryServerInterceptor(policies)(ctx, nil, &grpc.UnaryServerInfo{FullMethod: cartAddMethod},
			func(ctx context.Context, _ any) (any, error) {
				checkContext(ctx)
				return "response", nil
			})
		info := &grpc.StreamServerInfo{FullMethod: cartAddMethod}
		streamErr := o.StreamServerInterceptor(policies)(nil, streamIn{ctx: ctx}, info,
			func(_ any, s grpc.ServerStream) error {
				checkContext(s.Context())
				return nil
			})
		if status.Code(unaryErr) != want || status.Code(streamErr) != want {
			t.Errorf("errors %v and %v, want %v", unaryErr, streamErr, want)
		}
	}
	if got := fetches.Load(); got != 1 {
		t.Errorf("the interceptors fetched the keys %d times, want once", got)
	}
}

func TestBinaryClaimHeaderIsDecoded(t *testing.T) {
	policies := loadPolicy(t, `{rules: [{}]}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop},
  spec: {jwtRules: [{issuer: a, outputClaimToHeaders: [{header: x-roles-bin, claim: roles}]}]}}`)
	for _, c := range []struct {
		roles any
		code  codes.Code
		want  string
	}{
		{[]string{"dev"}, codes.OK, `["dev"]`},
		{"YQ", codes.OK, "a"},
		{"not base64", codes.Internal, ""},
	} {
		o := grpcauthz.Options{
			Log: slog.New(slog.DiscardHandler),
			Claims: func(context.Context) (map[string]any, error) {
				return map[string]any{"iss": "a", "roles": c.roles}, nil
			},
		}
		got := ""
		info := &grpc.UnaryServerInfo{FullMethod: cartAddMethod}
		_, err := o.UnaryServerInterceptor(policies)(incomingContext(tcpPeer(nil), "x-roles-bin", "admin"), nil, info,
			func(ctx context.Context, _ any) (any, error) {
				got = strings.Join(metadata.ValueFromIncomingContext(ctx, "x-roles-bin"), ",")
				return "response", nil
			})
		if status.Code(err) != c.code || got != c.want {
			t.Errorf("claim %v: the handler got %q with the error %v, want %q with %v", c.roles, got, err, c.want, c.code)
		}
	}
}

func TestOnDecisionSeesCaller(t *testing.T) {
	policies := loadPolicy(t, `{rules: [{when: [{key: "request.auth.claims[sub]", values: [ann]}]}]}
---
{apiVersion: security.istio.io/v1, kind: RequestAuthentication, metadata: {name: login, namespace: shop},
  spec: {jwtRules: [{issuer: a, outputClaimToHeaders: [{header: x-roles-bin, claim: roles}]}]}}`)
	const client = "spiffe://cluster.local/ns/web/sa/front"
	for _, c := range []struct {
		claims map[string]any
		err    error
		code   codes.Code
		user   any
	}{
		{map[string]any{"iss": "a", "sub": "ann"}, nil, codes.OK, "ann"},
		{map[string]any{"iss": "a", "sub": "eve"}, nil, codes.PermissionDenied, "eve"},
		{map[string]any{"iss": "a", "sub": "ann", "roles": "not base64"}, nil, codes.Internal, "ann"},
		{map[string]any{"iss": "b", "sub": "ann"}, nil, codes.Unauthenticated, nil},
		{nil, errors.New("expired"), codes.Unauthenticated, nil},
	} {
		var got authz.Caller
		o := grpcauthz.Options{
			Log:      slog.New(slog.DiscardHandler),
			Identity: func(context.Context) (string, error) { return client, nil },
			Claims:   func(context.Context) (map[string]any, error) { return c.claims, c.err },
			OnDecision: func(ctx context.Context, _ string, _ grpcauthz.Decision) {
				got = authz.CallerFromContext(ctx)
			},
		}
		info := &grpc.UnaryServerInfo{FullMethod: cartAddMethod}
		_, err := o.UnaryServerInterceptor(policies)(incomingContext(tcpPeer(nil)), nil, info,
			func(context.Context, any) (any, error) { return "response", nil })
		if status.Code(err) != c.code {
			t.Errorf("%v: got the error %v, want %v", c.claims, err, c.code)
		}
		if got.Identity != client || got.Claims["sub"] != c.user {
			t.Errorf("%v: OnDecision saw %+v, want %s with the user %v", c.claims, got, client, c.user)
		}
	}
}
