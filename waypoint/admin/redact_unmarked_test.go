package admin

import (
	"testing"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

func TestRedactShowsOnlyNumberOfSigningKeys(t *testing.T) {
	const (
		oldSecret = `{"kty": "oct", "kid": "old", "k": "b2xkIQ"}`
		newSecret = `{"kty": "oct", "kid": "new", "k": "bmV3IQ"}`
		padded    = `{"kty": "oct", "kid": "padded", "k": "bmV3IQ=="}`
		public    = `{"kty": "RSA", "n": "AQAB", "e": "AQAB"}`
	)
	keySet := func(keys string) string { return `{"keys": [` + keys + `]}` }
	for jwks, want := range map[string]string{
		keySet(newSecret):                   "[redacted] 1 key",
		keySet(oldSecret + "," + newSecret): "[redacted] 2 keys",
		keySet(newSecret + "," + padded):    "[redacted] 1 key",
		keySet(newSecret + "," + public):    "[redacted] 2 keys",
		keySet(newSecret + ","):             "[redacted]",
		"-----BEGIN PRIVATE KEY-----":       "[redacted]",
		keySet(public):                      keySet(public),
	} {
		source := &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: jwks}}
		provider := &jwtv3.JwtProvider{JwksSourceSpecifier: &jwtv3.JwtProvider_LocalJwks{LocalJwks: source}}
		Redact(provider)
		if got := provider.GetLocalJwks().GetInlineString(); got != want {
			t.Errorf("the dump shows %s as %q, want %q", jwks, got, want)
		}
	}
}
