package identity

import (
	"maps"
	"sync"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// Contexts compiles TLS contexts over a store, once per content. key is equal for contexts with equal content. All methods may be called from any goroutine.
type ContextCache struct {
	Store   *Store
	clients keyedCache[*ClientContext]
	servers keyedCache[*ServerContext]
}

// Client returns the context of connections to endpoints.
func (c *ContextCache) Client(key string, m *tlsv3.UpstreamTlsContext) (*ClientContext, error) {
	return c.clients.getOrCompile(key, func() (*ClientContext, error) { return c.Store.ClientTLS(m) })
}

// Server returns the context of the HBONE port.
func (c *ContextCache) Server(key string, m *tlsv3.DownstreamTlsContext) (*ServerContext, error) {
	return c.servers.getOrCompile(key, func() (*ServerContext, error) { return c.Store.ServerTLS(m) })
}

// secretsTimeout is how long a handshake waits for the certificates of a configuration that came before them: ztunnel gives it 10 s in all.
const secretsTimeout = 5 * time.Second

// Await waits for a context's secrets. crypto/tls would answer for them with the alert "internal error".
func (c *ContextCache) WaitForSecrets(ctx *ServerContext) error {
	if ctx.Ready() == nil {
		return nil
	}
	changed := make(chan struct{}, 1)
	defer c.Store.Subscribe(func(string) {
		select {
		case changed <- struct{}{}:
		default:
		}
	})()
	timeout := time.After(secretsTimeout)
	for {
		err := ctx.Ready() // after Subscribe, or the last one could be missed
		if err == nil {
			return nil
		}
		select {
		case <-changed:
		case <-timeout:
			return err
		}
	}
}

// keepContexts is how long a context is kept that nobody uses. To compile it again takes less than a handshake.
const contextIdleTimeout = time.Hour

// compiled has the contexts of one kind by their key.
type keyedCache[C any] struct {
	mu      sync.Mutex
	entries map[string]*cachedContext[C]
}

type cachedContext[C any] struct {
	context  C
	lastUsed time.Time
}

// get compiles a context if there is none. One that cannot be compiled stays an error: its listener accepts nobody, its cluster connects to nobody.
func (s *keyedCache[C]) getOrCompile(key string, compile func() (C, error)) (C, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	u := s.entries[key]
	if u == nil {
		context, err := compile()
		if err != nil {
			return context, err
		}
		u = &cachedContext[C]{context: context}
		if s.entries == nil {
			s.entries = map[string]*cachedContext[C]{}
		}
		maps.DeleteFunc(s.entries, func(_ string, old *cachedContext[C]) bool {
			return now.Sub(old.lastUsed) > contextIdleTimeout
		})
		s.entries[key] = u
	}
	u.lastUsed = now
	return u.context, nil
}
