package jwtauthn

import (
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
)

// memory is what outlives a configuration: fetched keys, and tokens that were verified.
type sharedState struct {
	clusters   *cluster.Manager
	services   *callout.OutageTracker
	tokenCache tokenCache
	// providers counts those that were compiled.
	lastProviderID atomic.Uint64

	fetchers filter.WeakCache[jwksSource, jwksFetcher]
}

// remote returns the keys of a source.
func (m *sharedState) fetcherFor(s jwksSource) *jwksFetcher {
	r, _ := m.fetchers.GetOrCreate(s, func() (*jwksFetcher, error) {
		r := &jwksFetcher{jwksSource: s, clusters: m.clusters, services: m.services}
		if s.asyncFetch {
			r.scheduleFetch(0)
		}
		return r, nil
	})
	return r
}

// later fetches keys after a while, if a filter still wants them.
func (r *jwksFetcher) scheduleFetch(d time.Duration) {
	p := weak.Make(r)
	time.AfterFunc(d, func() {
		if r := p.Value(); r != nil {
			r.startFetch(time.Now(), nil)
		}
	})
}

// mostTokens bounds the memory of verified tokens, in bytes: some 2,000 tokens of the usual size.
const maxTokenCacheBytes = 8 << 20

// tokens remembers verified tokens. There are two generations: when the young one has half of the bound, it becomes the old one, whose
// tokens are forgotten unless somebody asks for them. The zero value is empty.
type tokenCache struct {
	mu                sync.RWMutex
	current, previous map[tokenCacheKey]*verifiedToken
	currentSize       int // of the young ones
}

type tokenCacheKey struct {
	providerID uint64 // its number: a pointer would keep configurations that are gone
	rawToken   string
}

func (c *tokenCache) get(provider uint64, text string) *verifiedToken {
	k := tokenCacheKey{provider, text}
	c.mu.RLock()
	a := c.current[k]
	aged := a == nil
	if aged {
		a = c.previous[k]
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
	k := tokenCacheKey{provider, a.raw}
	if _, known := c.current[k]; known {
		c.current[k] = a
		return
	}
	if c.current == nil || c.currentSize+a.size > maxTokenCacheBytes/2 {
		c.previous, c.current, c.currentSize = c.current, map[tokenCacheKey]*verifiedToken{}, 0
	}
	c.current[k] = a
	c.currentSize += a.size
}
