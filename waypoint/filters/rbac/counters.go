package rbac

import (
	"strings"
	"sync"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
)

// counters count the decisions of one set, under Envoy's names.
type decisionCounters struct {
	stats        *metrics.Stats
	prefix       string // up to and with its last dot
	shadowPrefix string // "shadow_", or "" for what is enforced

	allowed, denied *metrics.Counter

	mu        sync.RWMutex
	perPolicy [2]map[string]*metrics.Counter // denied and allowed, by the policy's name; made when first counted, as in Envoy
}

// newCounters makes the counters of a set. A prefix of its own gets a dot if it has none at its end.
func newDecisionCounters(stats *metrics.Stats, base, prefix, shadow string) *decisionCounters {
	if prefix != "" && !strings.HasSuffix(prefix, ".") {
		prefix += "."
	}
	c := &decisionCounters{stats: stats, prefix: base + prefix, shadowPrefix: shadow}
	c.allowed, c.denied = stats.EnvoyCounter(c.prefix+shadow+"allowed"), stats.EnvoyCounter(c.prefix+shadow+"denied")
	c.perPolicy = [2]map[string]*metrics.Counter{{}, {}}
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

// ofPolicy finds a policy's counter, or makes it.
func (c *decisionCounters) policyCounter(d *authz.Decision) *metrics.Counter {
	by := c.perPolicy[boolToIndex(d.Allowed)]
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
		by[d.Policy] = c.stats.EnvoyCounter(c.prefix + "policy." + d.Policy + "." + c.shadowPrefix + result)
	}
	return by[d.Policy]
}
