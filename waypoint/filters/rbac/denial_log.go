package rbac

import (
	"cmp"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/reasontext"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/eventlog"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// A DenialLogger explains authorization decisions and writes denials to the
// proxy's log:
//
//	level=INFO msg="request denied" request="POST /cart" host=cart.shop source=spiffe://... policy=none reason="no ALLOW policy matched: ..."
//
// A client can cause any number of denials, so both tasks are rate limited.
// Explanations use at most a few percent of one CPU. Beyond that limit, a
// reason only names the policy. Package eventlog merges the denials with the
// same policy, client and request into one line.
//
// All methods are safe for concurrent use.
type DenialLogger struct {
	events *eventlog.Log

	mu                        sync.Mutex
	cpuLimiterForExplanations tokenBucket // limits the clauses evaluated for reasons
}

const (
	// maxConditionsPerExplanation limits the number of policy clauses that are
	// evaluated to explain one decision. It is enough for a few hundred typical
	// rules.
	maxConditionsPerExplanation = 1000
	// explainedConditionsPerSecond limits the rate at which policy clauses are
	// evaluated for explanations. At half a microsecond per clause, that is 5%
	// of one CPU.
	explainedConditionsPerSecond = 100_000
	// explanationBaseTokenCost is the fixed cost of one explanation, measured
	// in clauses. Formatting the sentence takes as long as evaluating that many
	// clauses.
	explanationBaseTokenCost = 20
)

// NewDenialLogger returns a DenialLogger that writes to events. If events is
// nil, decisions are still explained but denials are not logged.
func NewDenialLogger(events *eventlog.Log) *DenialLogger {
	return &DenialLogger{events: events}
}

// explainDecision returns a sentence that explains why the given policy set
// allows or denies the request or connection q. Explanations are rate limited
// to save CPU time, and it returns "" if that limit has been reached.
func (d *DenialLogger) explainDecision(set *authz.PolicySet, q *requestAttributes, now time.Time) string {
	d.mu.Lock()
	clauses := d.cpuLimiterForExplanations.take(now, explainedConditionsPerSecond,
		maxConditionsPerExplanation+explanationBaseTokenCost) - explanationBaseTokenCost
	d.mu.Unlock()
	if clauses <= 0 {
		return ""
	}
	w := set.Why(&q.authzRequest, clauses)
	d.mu.Lock()
	d.cpuLimiterForExplanations.refund(clauses - w.Spent)
	d.mu.Unlock()
	reason := reasontext.Explain(w)
	if !w.Decision.Allowed && strings.Contains(reason, "JWT ") && q.hasUnverifiedToken() {
		reason += "; the request has a bearer token that was not verified: either no RequestAuthentication " +
			"applies to this Service, or it reads tokens from another header"
	}
	return reason
}

// hasUnverifiedToken reports whether the request carries a token in one of the
// default locations although it has no verified claims.
func (q *requestAttributes) hasUnverifiedToken() bool {
	if q.exchange == nil || q.exchange.Metadata.Get("envoy.filters.http.jwt_authn", "payload") != nil {
		return false
	}
	value, _ := q.exchange.Request.Get("authorization")
	_, _, inQuery := q.exchange.Request.QueryParam("access_token", message.PercentDecode)
	return inQuery || strings.HasPrefix(value, "Bearer ")
}

// A denialEvent is the log entry for one denial. Its strings are copies, so it
// can outlive the request.
type denialEvent struct {
	message                                    string
	requestSummary, host, source, policy, rule string
	reason, requestID                          string
	destination                                netip.AddrPort
}

// maxLoggedValueLen is the number of bytes to which client-controlled values
// are truncated in the log.
const maxLoggedValueLen = 256

func truncateAndClone(s string) string { return strings.Clone(s[:min(len(s), maxLoggedValueLen)]) }

// denialMessages holds the log messages for denials. The first index selects
// connection or request, and the second selects enforced or dry run.
var denialMessages = [2][2]string{
	{"connection denied", "connection would be denied by a dry-run policy"},
	{"request denied", "request would be denied by a dry-run policy"},
}

// logDenial logs that the request or connection q was denied by the policy that
// v names. If reason is empty and set is non-nil, logDenial derives the reason
// by evaluating the policies in set. Similar denials are merged into one log
// line with a count, and the reason is derived only once per line.
func (d *DenialLogger) logDenial(q *requestAttributes, v *DecisionTelemetry, reason string, set *authz.PolicySet) {
	if d.events == nil {
		return
	}
	message := denialMessages[boolToIndex(q.exchange != nil)][boolToIndex(v.dryRun)]
	source, ok := q.FilterState(authz.PeerPrincipal)
	kind := eventlog.Key{Cause: v.Policy, Subject: source, Route: message}
	// An external service decided. One CUSTOM policy can have many reasons, so
	// group by reason too.
	if v.policyNameValue == nil {
		kind.ReasonHash = failures.HashReason(reason)
	}
	if q.exchange == nil {
		// A connection has no record yet, and its destination selects the
		// chain.
		kind.FilterChainName = q.authzRequest.Destination.String()
	} else {
		kind.FilterChainName = q.exchange.Record.FilterChain
		kind.ReasonHash += failures.HashReason(q.authzRequest.Method + " " + pathWithoutQuery(q.authzRequest.Path))
	}
	if v.Rule != "" {
		kind.Cause += " " + v.Rule
	}
	example := d.events.CountEvent(kind)
	if example == nil {
		return
	}
	if reason == "" && set != nil {
		reason = d.explainDecision(set, q, q.startTime())
	}
	l := &denialEvent{
		message: message, policy: v.Policy, rule: v.Rule, reason: cmp.Or(reason, v.Reason()),
		destination: q.authzRequest.Destination,
	}
	if ok {
		l.source = truncateAndClone(source)
	} else if q.authzRequest.SourceIP.IsValid() {
		l.source = q.authzRequest.SourceIP.String()
	}
	if q.exchange != nil {
		l.requestSummary, l.host = truncateAndClone(q.authzRequest.Method+" "+pathWithoutQuery(q.authzRequest.Path)),
			truncateAndClone(q.authzRequest.Authority)
		id, _ := q.exchange.Request.Get("x-request-id")
		l.requestID = truncateAndClone(id)
	}
	example.Enqueue(l)
}

// LogLine implements [eventlog.LoggableEvent].
func (l *denialEvent) LogLine() (level slog.Level, message string, attrs []slog.Attr) {
	add := func(name, value string) {
		if value != "" {
			attrs = append(attrs, slog.String(name, value))
		}
	}
	add("request", l.requestSummary)
	add("host", l.host)
	add("source", l.source)
	add("policy", l.policy)
	add("rule", l.rule)
	add("reason", l.reason)
	if l.destination.IsValid() {
		add("destination", l.destination.String())
	}
	add("request_id", l.requestID)
	return slog.LevelInfo, l.message, attrs
}

// A tokenBucket is a rate limiter whose capacity is two seconds' worth of
// tokens. The zero value is a full bucket.
type tokenBucket struct {
	tokens     float64
	lastRefill time.Time
}

// take refills the bucket at perSecond tokens per second up to the time now,
// and then removes up to n tokens. It returns the number of tokens removed.
func (l *tokenBucket) take(now time.Time, perSecond float64, n int) int {
	const burst = 2
	if l.lastRefill.IsZero() {
		l.tokens = burst * perSecond
	} else if passed := now.Sub(l.lastRefill); passed > 0 {
		l.tokens = min(l.tokens+passed.Seconds()*perSecond, burst*perSecond)
	}
	if now.After(l.lastRefill) {
		l.lastRefill = now
	}
	got := min(n, int(l.tokens))
	l.tokens -= float64(got)
	return got
}

func (l *tokenBucket) refund(n int) { l.tokens += float64(n) }

// startTime returns the start time of the request, which avoids reading the
// clock. For a connection, or if the start time is unset, it returns the
// current time.
func (q *requestAttributes) startTime() time.Time {
	if q.exchange == nil || q.exchange.Record.Start.IsZero() {
		return time.Now()
	}
	return q.exchange.Record.Start
}
