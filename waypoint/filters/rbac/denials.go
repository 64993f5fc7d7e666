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
	"github.com/gowaypoint/gowaypoint/waypoint/eventlog"
)

// Denials gives the reasons of decisions, and has lines written into the proxy's log about what is denied:
//
//	level=INFO msg="request denied" request="POST /cart" host=cart.shop source=spiffe://… policy=none reason="no ALLOW policy matches: …"
//
// A client can be denied as often as it likes, so both have bounds: reasons cost at most a few hundredths of a processor, and beyond that say only which policy it
// was; package eventlog has one line for all denials of a kind, which is the policy, the client and what it asked for. All methods may be called from any goroutine.
type DenialLogger struct {
	events *eventlog.Log

	mu           sync.Mutex
	clauseBudget tokenBucket // what reasons may look at
}

const (
	// clausesPerReason is enough for some hundred rules as people write them.
	maxClausesPerReason = 1000
	// clausesPerSecond times half a microsecond is a twentieth of a processor.
	clausesPerSecond = 100_000
	// reasonCost is what a reason costs beside its clauses: making the sentence takes as long as looking at so many.
	reasonBaseCost = 20
)

// NewDenials returns what tells about denials, with lines among events. nil: without.
func NewDenialLogger(events *eventlog.Log) *DenialLogger { return &DenialLogger{events: events} }

// why is the reason of a decision in a sentence; "" when there is no time to look for it.
func (d *DenialLogger) explainDecision(set *authz.PolicySet, q *authzQuery, now time.Time) string {
	d.mu.Lock()
	clauses := d.clauseBudget.take(now, clausesPerSecond, maxClausesPerReason+reasonBaseCost) - reasonBaseCost
	d.mu.Unlock()
	if clauses <= 0 {
		return ""
	}
	w := set.Why(&q.request, clauses)
	d.mu.Lock()
	d.clauseBudget.refund(clauses - w.Spent)
	d.mu.Unlock()
	return reasontext.Explain(w)
}

// line is one denial, with strings of its own.
type denialEvent struct {
	message                             string
	request, host, source, policy, rule string
	reason, requestID                   string
	destination                         netip.AddrPort
}

// longestText is where what a client chose is cut.
const maxLoggedValueLen = 256

func truncateAndClone(s string) string { return strings.Clone(s[:min(len(s), maxLoggedValueLen)]) }

// messages are those of the log: for a connection and for a request, enforced and as a dry run.
var denialMessages = [2][2]string{
	{"connection denied", "connection would be denied by a dry-run policy"},
	{"request denied", "request would be denied by a dry-run policy"},
}

// tell writes down a denial. set gives the reason if it is not known yet.
func (d *DenialLogger) logDenial(q *authzQuery, v *PolicyOutcome, reason string, set *authz.PolicySet) {
	if d.events == nil {
		return
	}
	message := denialMessages[boolToIndex(q.exchange != nil)][boolToIndex(v.dryRun)]
	source, ok := q.FilterState(authz.PeerPrincipal)
	kind := eventlog.Kind{Cause: v.Policy, Location: source, Route: message}
	if v.policyNameValue == nil { // a service was asked: there is one policy, and many reasons
		kind.ReasonHash = eventlog.HashReason(reason)
	}
	if q.exchange == nil {
		// A connection has no record yet, and its destination selects the chain.
		kind.Chain = q.request.Destination.String()
	} else {
		kind.Chain = q.exchange.Record.FilterChain
		kind.ReasonHash += eventlog.HashReason(q.request.Method + " " + withoutQuery(q.request.Path))
	}
	if v.Rule != "" {
		kind.Cause += " " + v.Rule
	}
	example := d.events.Count(kind)
	if example == nil {
		return
	}
	if reason == "" && set != nil {
		reason = d.explainDecision(set, q, q.startTime())
	}
	l := &denialEvent{
		message: message, policy: v.Policy, rule: v.Rule, reason: cmp.Or(reason, v.Reason()),
		destination: q.request.Destination,
	}
	if ok {
		l.source = truncateAndClone(source)
	} else if q.request.SourceIP.IsValid() {
		l.source = q.request.SourceIP.String()
	}
	if q.exchange != nil {
		l.request, l.host = truncateAndClone(q.request.Method+" "+withoutQuery(q.request.Path)),
			truncateAndClone(q.request.Authority)
		id, _ := q.exchange.Request.Get("x-request-id")
		l.requestID = truncateAndClone(id)
	}
	example.SetExample(l)
}

// Line implements [eventlog.Event].
func (l *denialEvent) LogLine() (level slog.Level, message string, attrs []slog.Attr) {
	add := func(name, value string) {
		if value != "" {
			attrs = append(attrs, slog.String(name, value))
		}
	}
	add("request", l.request)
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

// limiter is a bucket that fills up at a rate to what comes in two seconds. The zero limiter is full.
type tokenBucket struct {
	tokens     float64
	lastRefill time.Time
}

// take takes up to n, as many as there are.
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

// now is when a request began, which saves reading the clock.
func (q *authzQuery) startTime() time.Time {
	if q.exchange == nil || q.exchange.Record.Start.IsZero() {
		return time.Now()
	}
	return q.exchange.Record.Start
}
