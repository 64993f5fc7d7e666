package identity

import (
	"maps"
	"sync"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
)

// A ContextCache compiles TLS contexts against a [SecretStore] and caches them
// by key. Callers must use equal keys for contexts with equal content. All
// methods are safe for concurrent use.
type ContextCache struct {
	SecretStore    *SecretStore
	clientContexts compiledTLSContextMap[*ClientContext]
	serverContexts compiledTLSContextMap[*ServerContext]
}

// GetOrCompileClientContext returns the compiled form of the upstream TLS
// context m, compiling it if key is not cached.
func (c *ContextCache) GetOrCompileClientContext(key string, m *tlsv3.UpstreamTlsContext) (*ClientContext, error) {
	return c.clientContexts.getOrCompile(key, func() (*ClientContext, error) { return c.SecretStore.ClientTLS(m) })
}

// Server returns the compiled form of the HBONE port's TLS context m, compiling
// it if key is not cached.
func (c *ContextCache) Server(key string, m *tlsv3.DownstreamTlsContext) (*ServerContext, error) {
	return c.serverContexts.getOrCompile(key, func() (*ServerContext, error) { return c.SecretStore.ServerTLS(m) })
}

// secretWaitTimeout is how long a handshake waits for certificates that arrive
// later than the configuration that refers to them. ztunnel allows 10 seconds
// in total.
const secretWaitTimeout = 5 * time.Second

// WaitForSecrets waits up to secretWaitTimeout for the secrets of ctx, and
// returns an error if they are still missing. Without the wait, crypto/tls
// would fail the handshake with an "internal error" alert.
func (c *ContextCache) WaitForSecrets(ctx *ServerContext) error {
	if ctx.CheckSecrets() == nil {
		return nil
	}
	changed := make(chan struct{}, 1)
	defer c.SecretStore.Subscribe(func(string) {
		select {
		case changed <- struct{}{}:
		default:
		}
	})()
	timeout := time.After(secretWaitTimeout)
	for {
		// Check after subscribing, so that the last change cannot be missed.
		err := ctx.CheckSecrets()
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

// contextIdleTimeout is how long a compiled TLS configuration stays in the
// cache after its last use. Evicting one is cheap, because compiling it again
// takes less time than a TLS handshake.
const contextIdleTimeout = time.Hour

// A compiledTLSContextMap holds compiled TLS contexts of one type, by key.
type compiledTLSContextMap[C any] struct {
	mu      sync.Mutex
	entries map[string]*cachedTLSContext[C]
}

type cachedTLSContext[C any] struct {
	context  C
	lastUsed time.Time
}

// getOrCompile returns the TLS context cached under key, and runs the callback
// to compile it if there is none. Errors are not cached. A context that fails
// to compile fails on every call, so its listener accepts no connections and
// its cluster opens none.
func (m *compiledTLSContextMap[C]) getOrCompile(key string, compile func() (C, error)) (C, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	u := m.entries[key]
	if u == nil {
		context, err := compile()
		if err != nil {
			return context, err
		}
		u = &cachedTLSContext[C]{context: context}
		if m.entries == nil {
			m.entries = map[string]*cachedTLSContext[C]{}
		}
		maps.DeleteFunc(m.entries, func(_ string, old *cachedTLSContext[C]) bool {
			return now.Sub(old.lastUsed) > contextIdleTimeout
		})
		m.entries[key] = u
	}
	u.lastUsed = now
	return u.context, nil
}
