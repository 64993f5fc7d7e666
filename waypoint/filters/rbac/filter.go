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
	Audit io.Writer
	// Decisions takes the metric of decisions by policy. nil: nobody is told.
	Decisions *metrics.Decisions
	// Denials gives reasons and writes the log of denials. nil: one of the filter's own, which writes nothing.
	Denials *Denials
}

func (o Options) withDefaults() Options {
	if o.Audit == nil {
		o.Audit = os.Stdout
	}
	if o.Decisions == nil {
		o.Decisions = metrics.NewDecisions(time.Now)
	}
	if o.Denials == nil {
		o.Denials = NewDenials(nil)
	}
	return o
}

// HTTP returns the compiler of the HTTP filter.
func HTTP(o Options) filter.Compiler[filter.HTTP] {
	o = o.withDefaults()
	out := filter.Counting(func(base string, name filter.Named, c *httpv3.RBAC) (filter.HTTP, error) {
		return newHTTP(base, name, c, o)
	})
	return filter.WithRoutes(out, func(c *httpv3.RBACPerRoute) (any, error) { return newRoute(c, o) })
}

func newHTTP(base string, name filter.Named, c *httpv3.RBAC, o Options) (filter.HTTP, error) {
	compiled, err := rules.FromHTTP(c)
	if err != nil {
		return nil, err
	}
	return &httpFilter{newJudge(base, name, compiled, o)}, nil
}

func newRoute(c *httpv3.RBACPerRoute, o Options) (any, error) {
	compiled, err := rules.FromHTTPPerRoute(&rules.Filter{}, c)
	if err != nil {
		return nil, err
	}
	return &route{newPolicies(compiled, o.Decisions)}, nil
}

// policies are the two sets of one configuration, with what they may decide.
type policies struct {
	*rules.Filter
	enforcedVerdicts, shadowVerdicts *verdicts
}

func newPolicies(f *rules.Filter, d *metrics.Decisions) policies {
	dryRuns := d
	if f.ShadowRulesStatPrefix == markPrefix {
		dryRuns = metrics.NewDecisions(time.Now) // that nobody reads
	}
	return policies{f, newVerdicts(f.Enforced, false, d), newVerdicts(f.Shadow, true, dryRuns)}
}

// Notes are those of the configuration.
func (p policies) Notes() []string { return p.Filter.Notes }

// Policies implements [filter.Enforcer], dry runs included.
func (p policies) Policies() (names []string) {
	for _, set := range []*verdicts{p.enforcedVerdicts, p.shadowVerdicts} {
		if set == nil {
			continue
		}
		for _, v := range set.by {
			if v.Policy != telemetry.NoPolicy && !slices.Contains(names, v.Policy) {
				names = append(names, v.Policy)
			}
		}
	}
	return names
}

// results are the two metadata values: denied, allowed.
var results = [2]*structpb.Value{
	structpb.NewStringValue(rules.Result(authz.Decision{})),
	structpb.NewStringValue(rules.Result(authz.Decision{Allowed: true})),
}

// report writes a decision as metadata. The policy is left as an earlier filter wrote it when none matched, as in Envoy: several
// filters may share the key.
func report(m *filter.Metadata, namespace string, keys rules.Keys, d *authz.Decision, v *Verdict) {
	if d.Policy != "" {
		m.Set(namespace, keys.Policy, v.name)
	}
	m.Set(namespace, keys.Result, results[index(d.Allowed)])
}

func index(b bool) int {
	if b {
		return 1
	}
	return 0
}

// judge is what the filters for requests and for connections have in common: they count decisions, and tell of them.
type judge struct {
	policies
	filter.Named
	enforced, shadow *counters
	out              io.Writer
	denials          *Denials
}

// newJudge makes one whose counters' names begin with base.
func newJudge(base string, name filter.Named, f *rules.Filter, o Options) judge {
	base += "rbac."
	return judge{
		Named: name, policies: newPolicies(f, o.Decisions), out: o.Audit, denials: o.Denials,
		enforced: newCounters(o.Stats, base, f.RulesStatPrefix, ""),
		shadow:   newCounters(o.Stats, base, f.ShadowRulesStatPrefix, "shadow_"),
	}
}

// dryRun evaluates the shadow rules of p and writes the result to the metadata m.
// The metadata and Envoy's counters show the shadow rules on their own. The log
// and the decision metric show only denials that enforcing them would cause.
func (j *judge) dryRun(q *query, p *policies, m *filter.Metadata, namespace string, keys rules.Keys) {
	d := decideByName(p.Shadow, &q.request)
	v := p.shadowVerdicts.of(&d)
	j.shadow.count(&d, p.PerRuleStats)
	report(m, namespace, keys, &d, v)
	if d.Allowed || !p.enforcedAllowMatches(q, &d) {
		v.count.Inc()
		if !d.Allowed && p.ShadowRulesStatPrefix != markPrefix {
			j.denials.tell(q, v, "", p.Shadow)
		}
	}
	if p.ShadowAudit.Wants(d) && p.ShadowAudit.Stdout {
		writeAudit(j.out, j.Name(), q, &d, true)
	}
}

// enforcedAllowMatches reports whether an enforced ALLOW policy allows a request
// that no dry-run ALLOW policy matches. ALLOW policies add up, so such a request
// would still be allowed.
func (p *policies) enforcedAllowMatches(q *query, shadow *authz.Decision) bool {
	if shadow.Action != authz.Allow || p.Enforced == nil {
		return false
	}
	d := decideByName(p.Enforced, &q.request)
	return d.Action == authz.Allow && d.Allowed
}

// note counts what the rules of p have decided, and writes it into the record, with the reason if that is wanted.
func (j *judge) note(q *query, p *policies, d *authz.Decision, v *Verdict, record *telemetry.Authz, wanted telemetry.Details) {
	j.enforced.count(d, p.PerRuleStats)
	if v.settles(record, d.Action) {
		*record = telemetry.Authz{Verdict: &v.Verdict}
		if !d.Allowed || d.Policy != "" && wanted&telemetry.WantReasons != 0 {
			record.Detail = j.denials.why(p.Enforced, q, q.now())
		}
	}
	if p.EnforcedAudit.Wants(*d) && p.EnforcedAudit.Stdout {
		writeAudit(j.out, j.Name(), q, d, false)
	}
}

// httpFilter is the filter's place in a chain.
type httpFilter struct{ judge }

// route is what a route has in the filter's place.
type route struct{ policies }

// logHints are the values of access_log_hint: no, yes.
var logHints = [2]*structpb.Value{structpb.NewBoolValue(false), structpb.NewBoolValue(true)}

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
	p, keys, shadowKeys := &f.policies, f.EnforcedKeys, f.ShadowKeys
	if r, ok := x.PerRoute(f.Name()).(*route); ok {
		p = &r.policies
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
	q := ofRequest(x)
	defer q.release()
	if p.Shadow != nil {
		f.dryRun(q, p, &x.Metadata, rules.HTTPNamespace, shadowKeys)
	}
	if p.Enforced == nil {
		return filter.Continue
	}
	d, v := p.enforcedVerdicts.decide(q)
	report(&x.Metadata, rules.HTTPNamespace, keys, &d, v)
	f.note(q, p, &d, v, &x.Record.Authz, x.Record.Wanted)
	if hint, ok := p.LogHint(d); ok {
		x.Metadata.Set(rules.LogNamespace, rules.LogKey, logHints[index(hint)])
	}
	switch {
	case !d.Allowed:
		x.Record.Policy = d.Policy
		f.denials.tell(q, v, x.Record.Authz.Detail, nil)
		return x.Reply(filter.Reply{Status: http.StatusForbidden, Body: "RBAC: access denied", Details: d.Details})
	case d.Policy != "" && d.Action != authz.Log:
		x.Record.Policy = d.Policy
	}
	return filter.Continue
}
