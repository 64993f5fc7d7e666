package rbac

import (
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// decisionCounters counts the decisions of one policy set, using Envoy's stat
// names.
type decisionCounters struct {
	stats        *metrics.Stats
	statPrefix   string // includes the trailing dot
	shadowPrefix string // "shadow_", or "" for enforced rules

	allowed, denied *metrics.Counter

	mu sync.RWMutex
	// counters holds the denied and the allowed counters, by policy name. As in
	// Envoy, each counter is created on first use.
	counters [2]map[string]*metrics.Counter
}

// newDecisionCounters creates Envoy's "allowed" and "denied" counters for one
// set of RBAC rules. The counters are named base + prefix + shadow + "allowed"
// or "denied". If prefix is not empty and does not end in a dot, a dot is
// appended to it.
func newDecisionCounters(stats *metrics.Stats, base, prefix, shadow string) *decisionCounters {
	if prefix != "" && !strings.HasSuffix(prefix, ".") {
		prefix += "."
	}
	c := &decisionCounters{stats: stats, statPrefix: base + prefix, shadowPrefix: shadow}
	c.allowed = stats.EnvoyCounter(c.statPrefix + shadow + "allowed")
	c.denied = stats.EnvoyCounter(c.statPrefix + shadow + "denied")
	c.counters = [2]map[string]*metrics.Counter{{}, {}}
	return c
}

func (c *decisionCounters) countDecision(d *authz.Decision, perPolicy bool) {
	if d.Allowed {
		c.allowed.Inc()
	} else {
		c.denied.Inc()
	}
	if perPolicy && d.Policy != "" {
		c.policyCounter(d).Inc()
	}
}

// policyCounter returns the per-policy "allowed" or "denied" counter for the
// authorization decision d. It creates the counter on first use.
func (c *decisionCounters) policyCounter(d *authz.Decision) *metrics.Counter {
	by := c.counters[boolToIndex(d.Allowed)]
	c.mu.RLock()
	counter := by[d.Policy]
	c.mu.RUnlock()
	if counter != nil {
		return counter
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if by[d.Policy] == nil {
		result := [2]string{"denied", "allowed"}[boolToIndex(d.Allowed)]
		by[d.Policy] = c.stats.EnvoyCounter(c.statPrefix + "policy." + d.Policy + "." + c.shadowPrefix + result)
	}
	return by[d.Policy]
}
