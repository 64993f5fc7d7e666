package jwtverify

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

// TestCachedTokenSizeIncludesHeadersAndMetadata verifies that a cached token's
// size includes all of its headers and metadata, and that a cached token is not
// verified again.
func TestCachedTokenSizeIncludesHeadersAndMetadata(t *testing.T) {
	issuer := testissuer.Shared()
	token := issuer.Sign(t, "HS256", `{"iss":"me","list":["abc",1]}`)
	// Each JSON value has a fixed overhead, in addition to its text.
	const (
		payloadOverhead = 5 * valueOverheadBytes // the object, iss, list and its two elements
		headerOverhead  = 3 * valueOverheadBytes // the object, alg and kid
	)
	var issuerHeader jwtrule.Output
	testutil.NoError(t, issuerHeader.AddClaimHeader("x-iss", []string{"iss"}))
	for p, more := range map[*Provider]int{
		{}:                     0,
		{Output: issuerHeader}: len("x-iss" + "me"),
		{PayloadKey: "p"}:      payloadOverhead + len("iss"+"me"+"list"+"abc"),
		{HeaderKey: "h"}:       headerOverhead + len("alg"+"HS256"+"kid"+"HS256"),
	} {
		p.LocalKeys = testutil.Must(ParseJWKS([]byte(issuer.JWKS(t, "HS256"))))
		f := NewFilter([]*Provider{p}, NewCache(slog.Default()), nil)
		verify := func() *VerifiedToken {
			v := &verification{filter: f}
			verified, _ := p.verifyToken(v, &extractedToken{&tokenLocation{anyIssuer: true}, token, false}, nil)
			return verified
		}
		kept := verify()
		if want := tokenOverheadBytes + len(token) + more; kept == nil || kept.sizeBytes != want {
			t.Fatalf("%+v: got %+v, want the size %d", p, kept, want)
		}
		if verify() != kept {
			t.Errorf("%+v: the token was verified again, want the cached result", p)
		}
	}
}

// TestTokenCacheRotatesWhenHalfFull verifies that each of the token cache's two
// maps, current and previous, holds 4 MiB. It also verifies that a token that
// is verified again replaces its earlier entry.
func TestTokenCacheRotatesWhenHalfFull(t *testing.T) {
	var c tokenCache
	put := func(n int) *VerifiedToken {
		a := &VerifiedToken{rawToken: fmt.Sprint(n), sizeBytes: 1 << 20}
		c.put(1, a)
		return a
	}
	for n := range 4 {
		put(n)
		if again := put(n); c.get(1, again.rawToken) != again {
			t.Errorf("token %d was not replaced in the cache, want the new entry", n)
		}
	}
	if len(c.currentGeneration) != 4 || len(c.previousGeneration) != 0 {
		t.Errorf("%d young and %d old tokens, want 4 and 0", len(c.currentGeneration), len(c.previousGeneration))
	}
	for n := range 4 {
		put(4 + n)
	}
	if len(c.currentGeneration) != 4 || len(c.previousGeneration) != 4 {
		t.Errorf("%d young and %d old tokens, want 4 and 4", len(c.currentGeneration), len(c.previousGeneration))
	}
}

// TestTokenCacheSizeLimit verifies that the token cache stays within
// maxTokenCacheBytes and keeps the tokens that are in use.
func TestTokenCacheSizeLimit(t *testing.T) {
	var c tokenCache
	const size = 10_000
	for i := range 5 * maxTokenCacheBytes / size {
		c.put(1, &VerifiedToken{rawToken: fmt.Sprint(i), sizeBytes: size})
		if c.get(1, "0") == nil {
			t.Fatalf("a token in use was evicted after %d others, want it kept", i)
		}
	}
	if n := (len(c.currentGeneration) + len(c.previousGeneration)) * size; n > maxTokenCacheBytes {
		t.Errorf("the cache holds %d bytes, want at most %v", n, maxTokenCacheBytes)
	}
	if c.get(1, "1") != nil {
		t.Error("an unused token is still cached, want it evicted")
	}
}

func TestTokenCacheCountsDecodedClaims(t *testing.T) {
	issuer := testissuer.Shared()
	p := &Provider{LocalKeys: testutil.Must(ParseJWKS([]byte(issuer.JWKS(t, "HS256"))))}
	f := NewFilter([]*Provider{p}, NewCache(slog.Default()), nil)
	const textBytes = 50_000
	var all []*VerifiedToken
	for i := range 200 {
		text := issuer.Sign(t, "HS256", fmt.Sprintf(`{"n": %d, "a": {"b": ["%0*d"]}}`, i, textBytes, 0))
		found := &extractedToken{&tokenLocation{anyIssuer: true}, text, false}
		token, _ := p.verifyToken(&verification{filter: f}, found, nil)
		all = append(all, token)
	}

	// By now, some tokens are in the current map, some in the previous one, and some in neither.
	cache := &f.cache.tokens
	for i, token := range slices.Backward(all) {
		before := token.sizeBytes
		token.Claims()
		token.Claims()
		if added := token.sizeBytes - before; added < textBytes || added >= 2*textBytes {
			t.Fatalf("token %d: its claims add %d bytes, want their %d counted once", i, added, textBytes)
		}
		current := totalSize(cache.currentGeneration)
		if current != cache.currentBytes {
			t.Fatalf("token %d: the cache counts %d bytes, want %d", i, cache.currentBytes, current)
		}
		if total := current + totalSize(cache.previousGeneration); total > maxTokenCacheBytes {
			t.Fatalf("token %d: the cache holds %d bytes, want at most %d", i, total, maxTokenCacheBytes)
		}
	}
}

func totalSize(generation map[tokenCacheKey]*VerifiedToken) (n int) {
	for _, token := range generation {
		n += token.sizeBytes
	}
	return n
}

func TestTokenCacheSkipsOversizedToken(t *testing.T) {
	var c tokenCache
	c.put(1, &VerifiedToken{rawToken: "small", sizeBytes: 1})
	c.put(1, &VerifiedToken{rawToken: "large", sizeBytes: maxTokenCacheBytes})
	if c.get(1, "large") != nil {
		t.Error("the large token is cached, want it left out")
	}
	if c.get(1, "small") == nil {
		t.Error("the small token was evicted, want it kept")
	}
}
