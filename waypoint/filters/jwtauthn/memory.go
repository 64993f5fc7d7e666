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
type memory struct {
	clusters *cluster.Manager
	services *callout.Services
	tokens   tokens
	// providers counts those that were compiled.
	providers atomic.Uint64

	remotes filter.Shared[source, remote]
}

// remote returns the keys of a source.
func (m *memory) remote(s source) *remote {
	r, _ := m.remotes.Get(s, func() (*remote, error) {
		r := &remote{source: s, clusters: m.clusters, services: m.services}
		if s.background {
			r.later(0)
		}
		return r, nil
	})
	return r
}

// later fetches keys after a while, if a filter still wants them.
func (r *remote) later(d time.Duration) {
	p := weak.Make(r)
	time.AfterFunc(d, func() {
		if r := p.Value(); r != nil {
			r.fetch(time.Now(), nil)
		}
	})
}

// mostTokens bounds the memory of verified tokens, in bytes: some 2,000 tokens of the usual size.
const mostTokens = 8 << 20

// tokens remembers verified tokens. There are two generations: when the young one has half of the bound, it becomes the old one, whose
// tokens are forgotten unless somebody asks for them. The zero value is empty.
type tokens struct {
	mu         sync.RWMutex
	young, old map[tokenKey]*accepted
	size       int // of the young ones
}

type tokenKey struct {
	provider uint64 // its number: a pointer would keep configurations that are gone
	text     string
}

func (c *tokens) get(provider uint64, text string) *accepted {
	k := tokenKey{provider, text}
	c.mu.RLock()
	a := c.young[k]
	aged := a == nil
	if aged {
		a = c.old[k]
	}
	c.mu.RUnlock()
	if a != nil && aged {
		c.put(provider, a)
	}
	return a
}

func (c *tokens) put(provider uint64, a *accepted) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := tokenKey{provider, a.text}
	if _, known := c.young[k]; known {
		c.young[k] = a
		return
	}
	if c.young == nil || c.size+a.size > mostTokens/2 {
		c.old, c.young, c.size = c.young, map[tokenKey]*accepted{}, 0
	}
	c.young[k] = a
	c.size += a.size
}
