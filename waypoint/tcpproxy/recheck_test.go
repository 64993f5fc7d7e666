package tcpproxy

import (
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// A filterChainResolverFunc adapts a function that returns a filter chain to
// [ChainResolver]. It never reports that the enclosing tunnel must be drained
// or denied.
type filterChainResolverFunc func() *compiled.Chain

func (f filterChainResolverFunc) RecheckChain() (*compiled.Chain, recheck.Decision) {
	return f(), recheck.Decision{}
}

// fixedDecisionPolicy is an RBAC filter with a constant decision.
type fixedDecisionPolicy struct{ telemetry.Verdict }

func (p *fixedDecisionPolicy) Name() string                { return p.Policy }
func (p *fixedDecisionPolicy) WritesRequestMetadata() bool { return false }

func (p *fixedDecisionPolicy) Connect(c *filter.Conn) *filter.Denial {
	c.Authz = telemetry.Authz{Verdict: &p.Verdict}
	denial, _ := p.Reevaluate(nil, false)
	return denial
}

func (p *fixedDecisionPolicy) Reevaluate(*filter.Exchange, bool) (*filter.Denial, bool) {
	if p.Allowed {
		return nil, true
	}
	return &filter.Denial{
		TerminationDetails:  "denied",
		ResponseCodeDetails: p.Policy,
		AuthzDecision:       telemetry.Authz{Verdict: &p.Verdict},
	}, true
}

// accessFiltersFor describes the given network filters in the form that the
// proxy compares before and after a configuration push. Each non-RBAC filter is
// marked as able to reject connections. A filter's pointer takes the place of
// its configuration hash, so only the same filter object counts as unchanged.
func accessFiltersFor(filters ...filter.NetworkFilter) *recheck.Plan {
	plan := new(recheck.Plan)
	for _, f := range filters {
		sum := sha256.Sum256(fmt.Appendf(nil, "%p", f))
		if p, ok := f.(filter.Reevaluator); ok {
			plan.AddRBAC(recheck.ConfigHash(sum[:]), p)
		} else {
			plan.AddGuard(recheck.ConfigHash(sum[:]))
		}
	}
	return plan
}

func TestOpenSessionDrainsWhenAuthzFilterIsAdded(t *testing.T) {
	newGuard := func(m *testMesh) filter.NetworkFilter {
		return new(networkFilterFunc(func(*filter.Conn) *filter.Denial {
			m.t.Error("a filter ran after the push")
			return nil
		}))
	}
	push := func(m *testMesh, filters ...filter.NetworkFilter) {
		m.setFilters(filters...)
		m.session.Recheck()
		time.Sleep(30 * time.Second)
	}
	for name, run := range map[string]func(m *testMesh){
		"later pushes do not extend the drain": func(m *testMesh) {
			push(m, newGuard(m))
			m.checkTranscriptsAndAccessLog("", "", "")
			push(m, newGuard(m))
			m.checkTranscriptsAndAccessLog(resetTranscriptText, resetTranscriptText,
				"after 45s - configuration_changed, duration_limit drainDuration")
		},
		"reverting the change cancels the drain": func(m *testMesh) {
			push(m, newGuard(m))
			push(m)
			m.checkTranscriptsAndAccessLog("", "", "")
		},
		"a denial does not wait for the drain": func(m *testMesh) {
			push(m, newGuard(m), newFixedDecisionPolicy("new", false))
			m.checkTranscriptsAndAccessLog(resetTranscriptText, resetTranscriptText, "after 0s - denied")
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTestMesh(t, func(m *testMesh) {
				m.startSession()
				run(m)
			})
		})
	}
}
