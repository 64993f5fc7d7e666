package jwtverify

import (
	"encoding/json"
	"log/slog"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/types/known/structpb"
)

// A Cache holds the verified tokens of any number of filters, up to a total of
// 8 MiB. It is safe for concurrent use.
type Cache struct {
	tokens         tokenCache
	lastProviderID atomic.Uint64

	log           *slog.Logger
	warnedIssuers sync.Map // the issuers that warnShortSecret has logged
}

// NewCache returns an empty cache. Its filters log weak keys to log.
func NewCache(log *slog.Logger) *Cache { return &Cache{log: log} }

// warnShortSecret logs a warning, once per issuer, if keys has a short HMAC
// secret. Envoy accepts such a secret, so the filter does too, but anyone who
// holds a token can test guesses offline.
func (c *Cache) warnShortSecret(issuer string, keys *KeySet) {
	length, required := keys.shortSecret()
	if length == 0 {
		return
	}
	if _, warned := c.warnedIssuers.LoadOrStore(issuer, true); !warned {
		c.log.Warn("JWKS has a short HMAC secret, which may be guessed from a token; use a longer secret",
			"issuer", issuer, "bytes", length, "recommended_bytes", required)
	}
}

// maxTokenCacheBytes limits the size of the cache of verified tokens. It is
// enough for several hundred tokens with 20 claims.
const maxTokenCacheBytes = 8 << 20

// A tokenCache caches verified JWTs and evicts those that have not been used
// recently. The zero value is an empty cache.
//
// Entries are added to a current map. When that map reaches half of
// maxTokenCacheBytes, it becomes the previous map, and the old previous map is
// discarded. A token that is found in the previous map is moved to the current
// map.
type tokenCache struct {
	mu                                    sync.RWMutex
	currentGeneration, previousGeneration map[tokenCacheKey]*VerifiedToken
	currentBytes                          int
}

type tokenCacheKey struct {
	// providerID is used instead of a pointer, which would keep old
	// configurations alive.
	providerID uint64
	rawToken   string
}

func (c *tokenCache) get(provider uint64, text string) *VerifiedToken {
	k := tokenCacheKey{provider, text}
	c.mu.RLock()
	a := c.currentGeneration[k]
	aged := a == nil
	if aged {
		a = c.previousGeneration[k]
	}
	c.mu.RUnlock()
	if a != nil && aged {
		c.put(provider, a)
	}
	return a
}

func (c *tokenCache) put(provider uint64, a *VerifiedToken) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := tokenCacheKey{provider, a.rawToken}
	c.remove(k)
	c.add(k, a)
}

// grow counts n further bytes for a, which may have left the cache by now.
func (c *tokenCache) grow(provider uint64, a *VerifiedToken, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := tokenCacheKey{provider, a.rawToken}
	if c.currentGeneration[k] != a && c.previousGeneration[k] != a {
		a.sizeBytes += n
		return
	}
	c.remove(k)
	a.sizeBytes += n
	c.add(k, a)
}

// remove removes the token with the key k, if there is one. c.mu must be held.
func (c *tokenCache) remove(k tokenCacheKey) {
	if a := c.currentGeneration[k]; a != nil {
		c.currentBytes -= a.sizeBytes
	}
	delete(c.currentGeneration, k)
	delete(c.previousGeneration, k)
}

// add adds a under the new key k, unless it alone would overfill a map. c.mu must
// be held.
func (c *tokenCache) add(k tokenCacheKey, a *VerifiedToken) {
	if a.sizeBytes > maxTokenCacheBytes/2 {
		return
	}
	if c.currentGeneration == nil || c.currentBytes+a.sizeBytes > maxTokenCacheBytes/2 {
		c.previousGeneration = c.currentGeneration
		c.currentGeneration = map[tokenCacheKey]*VerifiedToken{}
		c.currentBytes = 0
	}
	c.currentGeneration[k] = a
	c.currentBytes += a.sizeBytes
}

const (
	// tokenOverheadBytes is the approximate memory that a cached token uses in
	// addition to its string. valueOverheadBytes is the approximate overhead of
	// each claim value.
	tokenOverheadBytes = 512
	valueOverheadBytes = 160
)

// estimateValueSize returns the approximate number of bytes that v occupies in
// memory.
func estimateValueSize(v *structpb.Value) int {
	n := valueOverheadBytes
	switch v := v.GetKind().(type) {
	case *structpb.Value_StringValue:
		n += len(v.StringValue)
	case *structpb.Value_ListValue:
		for _, e := range v.ListValue.GetValues() {
			n += estimateValueSize(e)
		}
	case *structpb.Value_StructValue:
		for k, e := range v.StructValue.GetFields() {
			n += len(k) + estimateValueSize(e)
		}
	}
	return n
}

// These are the approximate overheads of decoded claims. A map has room for at least
// eight members, and may have twice as many slots as members.
const (
	objectOverheadBytes = 336
	memberOverheadBytes = 48
	claimOverheadBytes  = 48
)

// estimateClaimSize is like estimateValueSize for a value that package json has decoded.
func estimateClaimSize(v any) int {
	n := claimOverheadBytes
	switch v := v.(type) {
	case string:
		n += len(v)
	case json.Number:
		n += len(v)
	case []any:
		for _, element := range v {
			n += estimateClaimSize(element)
		}
	case map[string]any:
		n += objectOverheadBytes
		for name, member := range v {
			n += memberOverheadBytes + len(name) + estimateClaimSize(member)
		}
	}
	return n
}
