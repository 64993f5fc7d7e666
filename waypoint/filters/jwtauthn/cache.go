package jwtauthn

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// sharedJWTCaches holds the state that all JWT filters share and that outlives
// a configuration: fetched keys and verified tokens.
type sharedJWTCaches struct {
	clusterManager *cluster.Manager
	outages        *callout.OutageTracker
	tokenCache     tokenCache
	// providerIDCounter counts the compiled providers, and so gives each one a
	// unique ID.
	providerIDCounter atomic.Uint64

	fetchersByJWKSSource filter.WeakMap[jwksSource, jwksFetcher]

	log           *slog.Logger
	warnedIssuers sync.Map // the issuers that warnShortSecret has logged
}

// warnShortSecret logs a warning, once per issuer, if keys has a short HMAC
// secret. Envoy accepts such a secret, so the filter does too, but anyone who
// holds a token can test guesses offline.
func (c *sharedJWTCaches) warnShortSecret(issuer string, keys *keySet) {
	length, required := keys.shortSecret()
	if length == 0 {
		return
	}
	if _, warned := c.warnedIssuers.LoadOrStore(issuer, true); !warned {
		c.log.Warn("JWKS has a short HMAC secret, which may be guessed from a token; use a longer secret",
			"issuer", issuer, "bytes", length, "recommended_bytes", required)
	}
}

// fetcherFor returns the shared JWKS fetcher for s, creating it if necessary.
// With async_fetch, a new fetcher starts fetching immediately.
func (c *sharedJWTCaches) fetcherFor(s jwksSource) *jwksFetcher {
	f, _ := c.fetchersByJWKSSource.GetOrCreate(s, func() (*jwksFetcher, error) {
		r := &jwksFetcher{jwksSource: s, clusters: c.clusterManager, outages: c.outages}
		if s.asyncFetch {
			r.scheduleFetch(0)
		}
		return r, nil
	})
	return f
}

// scheduleFetch starts a JWKS fetch after the delay d. The timer holds only a
// weak pointer to f. If no filter uses f any more and it is garbage collected,
// the fetch does not happen.
func (f *jwksFetcher) scheduleFetch(d time.Duration) {
	p := weak.Make(f)
	time.AfterFunc(d, func() {
		if r := p.Value(); r != nil {
			r.startFetch(time.Now(), nil)
		}
	})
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
	currentGeneration, previousGeneration map[tokenCacheKey]*verifiedToken
	currentBytes                          int
}

type tokenCacheKey struct {
	// providerID is used instead of a pointer, which would keep old
	// configurations alive.
	providerID uint64
	rawToken   string
}

func (c *tokenCache) get(provider uint64, text string) *verifiedToken {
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

func (c *tokenCache) put(provider uint64, a *verifiedToken) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := tokenCacheKey{provider, a.rawToken}
	if _, known := c.currentGeneration[k]; known {
		c.currentGeneration[k] = a
		return
	}
	if c.currentGeneration == nil || c.currentBytes+a.sizeBytes > maxTokenCacheBytes/2 {
		c.previousGeneration = c.currentGeneration
		c.currentGeneration = map[tokenCacheKey]*verifiedToken{}
		c.currentBytes = 0
	}
	c.currentGeneration[k] = a
	c.currentBytes += a.sizeBytes
}
