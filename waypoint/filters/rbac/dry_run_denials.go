package rbac

import (
	"cmp"
	"hash/maphash"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// This file marks the requests that a dry run would deny, so that an operator can find
// them. A dry run often matches most of the traffic, so only a sample is explained.

const (
	// sampledDenialsPerSecond limits the would-be denials that are explained and kept.
	sampledDenialsPerSecond = 100
	// reservedForNewClients is the part of that limit for the first request of a client
	// to a Service in each second. It keeps a busy client from hiding a rare one.
	reservedForNewClients = 10
	// maxNamedPolicies limits [telemetry.DryRunDenial.Unmatched].
	maxNamedPolicies = 16
)

func newDryRunDenial(v *telemetry.Verdict, version uint64) *telemetry.DryRunDenial {
	return &telemetry.DryRunDenial{
		Policy:  v.Policy,
		Rule:    v.Rule,
		Action:  v.Action,
		Reason:  v.Reason(),
		Version: version,
	}
}

// prepareDryRunDenials describes each denial that the shadow rules of p can make. They
// were compiled from c.
func (p *policySets) prepareDryRunDenials(c ruleConfig) {
	var names []string
	for _, t := range p.shadowOutcomes.decisions {
		if t.Policy != telemetry.NoPolicy {
			names = append(names, t.Policy)
		}
	}
	slices.Sort(names)
	names = slices.Compact(names)

	p.dryRunVersions = map[uint64]bool{}
	for key, t := range p.shadowOutcomes.decisions {
		if t.Allowed {
			continue
		}
		if name := key.matchedPolicyName; name != "" {
			// A rule that matches denies whatever the other rules say.
			t.dryRunDenial = newDryRunDenial(&t.Verdict, versionOf(name, c.GetShadowRules().GetPolicies()[name]))
		} else {
			t.dryRunDenial = newDryRunDenial(&t.Verdict, versionOf("", c.GetRules(), c.GetShadowRules()))
			t.dryRunDenial.Unmatched = slices.Clone(names[:min(len(names), maxNamedPolicies)])
		}
		p.dryRunVersions[t.dryRunDenial.Version] = true
	}
}

// versionOf returns a [telemetry.DryRunDenial.Version] for rules with the given name.
func versionOf(name string, rules ...proto.Message) uint64 {
	var hash maphash.Hash
	hash.SetSeed(ruleHashSeed)
	maphash.WriteComparable(&hash, name)
	for _, message := range rules {
		encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(message) // it was decoded
		maphash.WriteComparable(&hash, maphash.Bytes(ruleHashSeed, encoded))
	}
	return hash.Sum64()
}

// DryRunVersions returns the set of each [telemetry.DryRunDenial.Version] that the HTTP
// or network filter f can report. The caller must not modify it.
func DryRunVersions(f any) map[uint64]bool {
	if r, ok := f.(interface{ common() *commonRBACFilter }); ok {
		return r.common().dryRunVersions
	}
	return nil
}

// markDryRunDenial stores t, a decision of the dry-run policies in set, in the telemetry
// of a, if it is the first such denial. It explains only a request that is sampled.
func (d *DenialLogger) markDryRunDenial(a *requestAttributes, t *DecisionTelemetry, set *authz.PolicySet) {
	record := &a.conn.Authz
	if a.exchange != nil {
		record = &a.exchange.Record.Authz
	}
	if t.dryRunDenial == nil || record.DryRun != nil {
		return
	}
	record.DryRun = t.dryRunDenial

	client, _ := a.FilterState(filter.PeerPrincipalKey)
	if !d.dryRunSampler.admit(a.startTime(), client, a.calledService()) {
		return
	}
	denial := *t.dryRunDenial
	denial.IsSampled = true
	denial.Reason = cmp.Or(d.explainDryRun(set, a), denial.Reason)
	record.DryRun = &denial
}

// A denialSampler admits up to sampledDenialsPerSecond would-be denials in each second.
// The zero value is ready to use.
type denialSampler struct {
	mu          sync.Mutex
	secondStart time.Time
	admitted    []uint64 // a hash of the client and Service of each denial in this second
}

func (s *denialSampler) admit(now time.Time, client, service string) bool {
	pair := maphash.Comparable(ruleHashSeed, [...]string{client, service})
	s.mu.Lock()
	defer s.mu.Unlock()
	if now.Sub(s.secondStart) >= time.Second {
		s.secondStart = now
		s.admitted = s.admitted[:0]
	}

	left := sampledDenialsPerSecond - len(s.admitted)
	if left == 0 || (left <= reservedForNewClients && slices.Contains(s.admitted, pair)) {
		return false
	}
	s.admitted = append(s.admitted, pair)
	return true
}
