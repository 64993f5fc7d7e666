package jwtverify

import (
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
// enough for about 2,000 tokens of typical size.
const maxTokenCacheBytes = 8 << 20

// A tokenCache caches verified JWTs and evicts those that have not been used
// recently. The zero value is an empty cache.
//
// Entries are added to a current map. When that map reaches half of
// maxTokenCacheBytes, it becomes the previous map, and the old previous map is
// discarded. A token that is found in the previous map is added to the current
// map again.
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
	if _, known := c.currentGeneration[k]; known {
		c.currentGeneration[k] = a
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
