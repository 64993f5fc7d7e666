// Package rbac lets requests and connections pass, or not, by authorization policy.
//
// What it does: asks authz about each request (HTTP) or connection (network), first the shadow rules, which only report, then
// the rules. It does no matching of its own. A decision does not allocate.
//
// Configured by: envoy.extensions.filters.http.rbac.v3.RBAC (all fields) with RBACPerRoute at routes, and
// envoy.extensions.filters.network.rbac.v3.RBAC (all but enforcement_type CONTINUOUS). rules absent enforces nothing; rules
// present and empty denies everything (ALLOW) or nothing. A matcher tree takes the place of rules.
//
// Refuses: whatever authz/rbac cannot honour, naming policy and field. Notes: rules beside a matcher, optional audit loggers that
// are unknown, and shadow rules of the network filter (logs do not find their result).
//
// Writes: dynamic metadata envoy.filters.http.rbac (shadow_* and enforced_* keys, with their prefixes) and, for LOG, envoy.common
// access_log_hint; Record.Policy and Record.Authz; a line in the log, see [Denials]; on a denial 403 "RBAC: access denied" (gRPC: status 7) with details
// rbac_access_denied_matched_policy[…], or for a connection those as its termination details, without a response flag, and
// after delay_deny. Counters http.rbac.*, tcp.rbac.*: allowed, denied, shadow_allowed, shadow_denied, and with
// track_per_rule_stats policy.<name>.* beside them. A prefix of rules stands before them with a dot of its own; that of a route
// is for metadata alone, as in Envoy. The connection manager's prefix stands between http and rbac, and all have the tags of
// Istio's bootstrap: envoy_http_rbac{authz_enforce_result="denied"}. The metric of decisions by policy is ours: [metrics.Decisions]. For decisions that audit_logging_options asks for, a line of JSON to Options.Audit.
//
// # Attributes
//
// The peer's principal is filter state io.istio.peer_principal, the request's own before the connection's. The source address,
// direct_remote_ip included, is that of the HBONE connection: Envoy compares its internal connection, which has none, so that
// there a DENY by ipBlocks denies nobody. remote_ip is the client's address as the record has it, which the connection manager may have
// taken from x-forwarded-for; rules that deny also see the connection's.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package rbac

import (
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/authz"
	rules "github.com/gowaypoint/gowaypoint/authz/rbac"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
)

// Options are what the filters need of the rest of the program.
type Options struct {
	// Stats takes the counters.
	Stats *metrics.Stats
	// Audit takes the lines of the logger StdoutAuditLog, each in one Write, and must not block. Default: standard output.
	AuditWriter io.Writer
	// Decisions takes the metric of decisions by policy. nil: nobody is told.
	Decisions *metrics.Decisions
	// Denials gives reasons and writes the log of denials. nil: one of the filter's own, which writes nothing.
	Denials *DenialLogger
}

func (o Options) withDefaults() Options {
	if o.AuditWriter == nil {
		o.AuditWriter = os.Stdout
	}
	if o.Decisions == nil {
		o.Decisions = metrics.NewDecisions(time.Now)
	}
	if o.Denials == nil {
		o.Denials = NewDenialLogger(nil)
	}
	return o
}

// HTTP returns the compiler of the HTTP filter.
func HTTP(o Options) filter.Compiler[filter.HTTP] {
	o = o.withDefaults()
	out := filter.NewStatsCompiler(func(base string, name filter.Named, c *httpv3.RBAC) (filter.HTTP, error) {
		return newHTTPFilter(base, name, c, o)
	})
	return filter.WithPerRoute(out, func(c *httpv3.RBACPerRoute) (any, error) { return newRouteConfig(c, o) })
}

func newHTTPFilter(base string, name filter.Named, c *httpv3.RBAC, o Options) (filter.HTTP, error) {
	compiled, err := rules.FromHTTP(c)
	if err != nil {
		return nil, err
	}
	return &httpFilter{newFilterBase(base, name, compiled, o)}, nil
}

func newRouteConfig(c *httpv3.RBACPerRoute, o Options) (any, error) {
	compiled, err := rules.FromHTTPPerRoute(&rules.Filter{}, c)
	if err != nil {
		return nil, err
	}
	return &routeConfig{newPolicySets(compiled, o.Decisions)}, nil
}

// policies are the two sets of one configuration, with what they may decide.
type policySets struct {
	*rules.Filter
	enforcedOutcomes, shadowOutcomes *outcomeTable
}

func newPolicySets(f *rules.Filter, d *metrics.Decisions) policySets {
	dryRuns := d
	if f.ShadowRulesStatPrefix == extAuthzStatPrefix {
		dryRuns = metrics.NewDecisions(time.Now) // that nobody reads
	}
	return policySets{f, newOutcomeTable(f.Enforced, false, d), newOutcomeTable(f.Shadow, true, dryRuns)}
}

// Notes are those of the configuration.
func (p policySets) Notes() []string { return p.Filter.Notes }

// Policies implements [filter.Enforcer], dry runs included.
func (p policySets) Policies() (names []string) {
	for _, set := range []*outcomeTable{p.enforcedOutcomes, p.shadowOutcomes} {
		if set == nil {
			continue
		}
		for _, v := range set.byKey {
			if v.Policy != telemetry.NoPolicy && !slices.Contains(names, v.Policy) {
				names = append(names, v.Policy)
			}
		}
	}
	return names
}

// results are the two metadata values: denied, allowed.
var resultValues = [2]*structpb.Value{
	structpb.NewStringValue(rules.Result(authz.Decision{})),
	structpb.NewStringValue(rules.Result(authz.Decision{Allowed: true})),
}

// report writes a decision as metadata. The policy is left as an earlier filter wrote it when none matched, as in Envoy: several
// filters may share the key.
func setDecisionMetadata(m *filter.Metadata, namespace string, keys rules.Keys, d *authz.Decision, v *PolicyOutcome) {
	if d.Policy != "" {
		m.Set(namespace, keys.Policy, v.policyNameValue)
	}
	m.Set(namespace, keys.Result, resultValues[boolToIndex(d.Allowed)])
}

func boolToIndex(b bool) int {
	if b {
		return 1
	}
	return 0
}

// judge is what the filters for requests and for connections have in common: they count decisions, and tell of them.
type filterBase struct {
	policySets
	filter.Named
	enforcedCounters, shadowCounters *decisionCounters
	auditWriter                      io.Writer
	denials                          *DenialLogger
}

// newJudge makes one whose counters' names begin with base.
func newFilterBase(base string, name filter.Named, f *rules.Filter, o Options) filterBase {
	base += "rbac."
	return filterBase{
		Named: name, policySets: newPolicySets(f, o.Decisions), auditWriter: o.AuditWriter, denials: o.Denials,
		enforcedCounters: newDecisionCounters(o.Stats, base, f.RulesStatPrefix, ""),
		shadowCounters:   newDecisionCounters(o.Stats, base, f.ShadowRulesStatPrefix, "shadow_"),
	}
}

// dryRun evaluates the shadow rules of p and writes the result to the metadata m.
// The metadata and Envoy's counters show the shadow rules on their own. The log
// and the decision metric show only denials that enforcing them would cause.
func (j *filterBase) evaluateShadowRules(
	q *authzQuery, p *policySets, m *filter.Metadata, namespace string, keys rules.Keys,
) {
	d := decideWithSNIVariants(p.Shadow, &q.request)
	v := p.shadowOutcomes.lookup(&d)
	j.shadowCounters.countDecision(&d, p.PerRuleStats)
	setDecisionMetadata(m, namespace, keys, &d, v)
	if d.Allowed || !p.enforcedAllowMatches(q, &d) {
		v.counter.Inc()
		if !d.Allowed && p.ShadowRulesStatPrefix != extAuthzStatPrefix {
			j.denials.logDenial(q, v, "", p.Shadow)
		}
	}
	if p.ShadowAudit.Wants(d) && p.ShadowAudit.Stdout {
		writeAuditLine(j.auditWriter, j.Name(), q, &d, true)
	}
}

// enforcedAllowMatches reports whether an enforced ALLOW policy allows a request
// that no dry-run ALLOW policy matches. ALLOW policies add up, so such a request
// would still be allowed.
func (p *policySets) enforcedAllowMatches(q *authzQuery, shadow *authz.Decision) bool {
	if shadow.Action != authz.Allow || p.Enforced == nil {
		return false
	}
	d := decideWithSNIVariants(p.Enforced, &q.request)
	return d.Action == authz.Allow && d.Allowed
}

// note counts what the rules of p have decided, and writes it into the record, with the reason if that is wanted.
func (j *filterBase) recordDecision(
	q *authzQuery, p *policySets, d *authz.Decision, v *PolicyOutcome, record *telemetry.Authz,
	wanted telemetry.Details,
) {
	j.enforcedCounters.countDecision(d, p.PerRuleStats)
	if v.shouldReplace(record, d.Action) {
		*record = telemetry.Authz{Verdict: &v.Verdict}
		if !d.Allowed || d.Policy != "" && wanted&telemetry.WantReasons != 0 {
			record.Detail = j.denials.explainDecision(p.Enforced, q, q.startTime())
		}
	}
	if p.EnforcedAudit.Wants(*d) && p.EnforcedAudit.Stdout {
		writeAuditLine(j.auditWriter, j.Name(), q, d, false)
	}
}

// httpFilter is the filter's place in a chain.
type httpFilter struct{ filterBase }

// route is what a route has in the filter's place.
type routeConfig struct{ policySets }

// logHints are the values of access_log_hint: no, yes.
var logHintValues = [2]*structpb.Value{structpb.NewBoolValue(false), structpb.NewBoolValue(true)}

// Request decides.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	r := x.Record
	if r.Wanted&telemetry.WantPolicyTime == 0 {
		return f.decide(x)
	}
	if t := &r.Timing; t.PolicyStart == 0 {
		t.PolicyStart = telemetry.At(time.Since(r.Start))
	}
	action := f.decide(x)
	r.Timing.PolicyEnd = telemetry.At(time.Since(r.Start))
	return action
}

func (f *httpFilter) decide(x *filter.Exchange) filter.Action {
	p, keys, shadowKeys := &f.policySets, f.EnforcedKeys, f.ShadowKeys
	if r, ok := x.PerRoute(f.Name()).(*routeConfig); ok {
		p = &r.policySets
		if p.RulesStatPrefix != "" {
			keys = p.EnforcedKeys
		}
		if p.ShadowRulesStatPrefix != "" {
			shadowKeys = p.ShadowKeys
		}
	}
	if p.Enforced == nil && p.Shadow == nil {
		return filter.Continue
	}
	q := newRequestQuery(x)
	defer q.release()
	if p.Shadow != nil {
		f.evaluateShadowRules(q, p, &x.Metadata, rules.HTTPNamespace, shadowKeys)
	}
	if p.Enforced == nil {
		return filter.Continue
	}
	d, v := p.enforcedOutcomes.decideAndCount(q)
	setDecisionMetadata(&x.Metadata, rules.HTTPNamespace, keys, &d, v)
	f.recordDecision(q, p, &d, v, &x.Record.Authz, x.Record.Wanted)
	if hint, ok := p.LogHint(d); ok {
		x.Metadata.Set(rules.LogNamespace, rules.LogKey, logHintValues[boolToIndex(hint)])
	}
	switch {
	case !d.Allowed:
		x.Record.Policy = d.Policy
		f.denials.logDenial(q, v, x.Record.Authz.Detail, nil)
		return x.Reply(filter.Reply{Status: http.StatusForbidden, Body: "RBAC: access denied", Details: d.Details})
	case d.Policy != "" && d.Action != authz.Log:
		x.Record.Policy = d.Policy
	}
	return filter.Continue
}
