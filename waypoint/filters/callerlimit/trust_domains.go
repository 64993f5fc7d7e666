package callerlimit

import (
	"slices"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/authz"
)

// SetTrustDomains sets the trust domains that are equivalent in a limit's
// principals: the mesh's own and its aliases. It affects the limits that are
// already running, and is safe for concurrent use. An empty list stands for
// [RateLimiterStore.TrustDomain].
func (r *RateLimiterStore) SetTrustDomains(domains []string) {
	if len(domains) == 0 {
		r.trustDomains.Store(nil)
	} else if old := r.trustDomains.Load(); old == nil || !slices.Equal(*old, domains) {
		r.trustDomains.Store(&domains)
	}
}

// A requestMatcher holds the compiled conditions of a limit. A plugin and the
// mesh's trust domains change independently, so it compiles them on demand.
type requestMatcher struct {
	match     RequestMatch
	namespace string
	compiled  atomic.Pointer[compiledMatch]
}

type compiledMatch struct {
	trustDomains *[]string
	chain        authz.Chain
}

// chain returns a policy that denies the requests that the limit applies to, or
// nil if it applies to all.
func (m *requestMatcher) chain(store *RateLimiterStore) authz.Chain {
	current := store.trustDomains.Load()
	if c := m.compiled.Load(); c != nil && c.trustDomains == current {
		return c.chain
	}
	var domains []string
	if current != nil {
		domains = *current
	} else if store.TrustDomain != "" {
		domains = []string{store.TrustDomain}
	}
	chain, _ := m.match.compile(m.namespace, domains) // Validate has succeeded.
	m.compiled.Store(&compiledMatch{current, chain})
	return chain
}
