// Package problems maintains the list of ongoing problems of a waypoint. Each
// entry states the cause, the start time, the affected traffic, and how that
// traffic is served in the meantime.
//
// Components of the waypoint act as sources that report their current problems,
// and [Tracker] tracks when each problem began. The list feeds the proxy's log,
// the responses to istiod, /census, /top, the admin UI, and the
// waypoint_problems metric with its alerts. Failures of individual requests are
// handled by package diagnosis.
package problems

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// A Category is a category of problem. Its string value appears in metrics and
// JSON.
type Category string

// The kinds of problems.
const (
	IstiodUnreachable      Category = "istiod_away"     // no configuration updates arrive
	CertificateUnavailable Category = "certificate"     // missing, or expiring without renewal
	CertificateRejected    Category = "clients_refused" // by the waypoint or by its clients
	ServiceDown            Category = "service_down"    // a service that filters call is down
	PortClosed             Category = "port_closed"     // a port cannot be opened
	ConfigFailsClosed      Category = "config_refused"  // invalid or unsupported; requests fail
	// Invalid, unsupported or waiting for a plugin; last good is used.
	ConfigStale           Category = "config_behind"
	ConfigPartlySupported Category = "config_not_exactly" // applied, but not exactly as specified
	ExtensionSkipped      Category = "extension_skipped"  // a FAIL_OPEN plugin does not run
	FailingOpen           Category = "failing_open"       // a filter fails, and requests continue
)

// AllKinds lists every [Category].
var AllKinds = []Category{
	IstiodUnreachable, CertificateUnavailable, CertificateRejected, ServiceDown, PortClosed, ConfigFailsClosed,
	ConfigStale, ConfigPartlySupported, ExtensionSkipped, FailingOpen,
}

var logMessagesByKind = map[Category]string{
	IstiodUnreachable:      "istiod is unreachable",
	CertificateUnavailable: "workload certificate is missing or has not been renewed",
	CertificateRejected:    "connections are failing certificate verification",
	ServiceDown:            "an external service that filters depend on is unavailable",
	PortClosed:             "failed to open a listener port",
	ConfigFailsClosed:      "invalid or unsupported configuration; the affected requests fail closed",
	ConfigStale:            "a configuration update was not applied; keeping the last valid version",
	ConfigPartlySupported:  "some configuration is not fully supported",
	ExtensionSkipped:       "an extension is not running, and requests skip it",
	FailingOpen:            "a filter is failing open",
}

// A TrafficImpact describes how the affected traffic is served while a problem
// lasts.
type TrafficImpact string

// The serving states.
const (
	ServesAll            TrafficImpact = "everything"
	ServesLastGoodConfig TrafficImpact = "last_good" // with the last valid configuration
	ServesNone           TrafficImpact = "nobody"
)

// A Problem is an ongoing fault of the waypoint.
type Problem struct {
	Kind Category `json:"kind"`
	// Reason describes the problem in one sentence. Hint suggests what to check
	// or do, and is empty if Reason already makes that clear.
	Reason string `json:"reason"`
	Hint   string `json:"look_at,omitempty"`
	// Error is the most recent error message, if any. It may change while
	// Reason stays the same.
	Error string `json:"error,omitempty"`
	// AffectedScope names the affected clients or part of the configuration. It
	// is empty if the whole waypoint is affected.
	AffectedScope string        `json:"affects,omitempty"`
	TrafficImpact TrafficImpact `json:"serves"`
	// Mistakes explains configuration that was not applied. It is empty if the
	// cause is not in the user's objects.
	Mistakes []Mistake `json:"mistakes,omitempty"`
	// Services lists the hosts whose requests the Mistakes affect. It is empty if
	// those can be any.
	Services []string `json:"services,omitempty"`
	// AllClients is set for [CertificateRejected] if no client can connect to this
	// pod. Without it, the fault may be that of one client.
	AllClients bool `json:"all_clients,omitempty"`
	// LacksRevocationList is set for [CertificateRejected] if a peer's issuer has no
	// current revocation list. New connections with that issuer's workloads fail at every pod.
	LacksRevocationList bool `json:"lacks_revocation_list,omitempty"`
	// Since is the time at which the problem began. If a source leaves it zero,
	// the [Tracker] fills it in.
	Since time.Time `json:"since"`
	// Expires is when the source stops reporting the problem unless it recurs.
	// It is zero if the source always knows when the problem is resolved.
	Expires time.Time `json:"-"`
	// ReportAfter is the time at which the condition becomes a problem if it
	// persists. It is not reported before then. The zero value means
	// immediately.
	ReportAfter time.Time `json:"-"`
}

// A CheckFunc is a function that checks one component of the waypoint and
// returns its problems. It may also return future problems, such as an upcoming
// certificate expiry, by setting [Problem.ReportAfter].
//
// The [Tracker] does not poll a healthy component. If a problem starts that the
// CheckFunc has not returned as a future problem, the component must wake the
// Tracker through its [Notifier].
type CheckFunc func() []Problem

// A Tracker tracks the waypoint's ongoing problems, such as an unreachable
// istiod, by polling a set of [CheckFunc] functions. Its methods may be called
// from any goroutine.
type Tracker struct {
	log      *slog.Logger
	notifier Notifier
	sources  []CheckFunc

	mu             sync.Mutex
	firstSeen      map[problemKey]time.Time
	loggedProblems map[problemKey]bool    // keys have no affects
	expires        map[Category]time.Time // the earliest expiry of each kind at the last poll
}

// A problemKey identifies a [Problem], so that it is recognized when a later
// check reports it again.
type problemKey struct {
	kind                  Category
	reason, affectedScope string
}

// New returns a Tracker that gets its problems from the given [CheckFunc]
// functions, which it may call from any goroutine. The notifier wakes
// [Tracker.Run].
func New(log *slog.Logger, notifier Notifier, sources ...CheckFunc) *Tracker {
	return &Tracker{log: log, notifier: notifier, sources: sources}
}

// ListActiveProblems returns the active problems, oldest first.
func (t *Tracker) ListActiveProblems() []Problem {
	all, _ := t.pollSources()
	return all
}

// pollSources calls every [CheckFunc] and returns the current problems, oldest
// first. A CheckFunc can also return a future problem, whose ReportAfter has
// not been reached. The result due is the earliest such time, or the zero time
// if there are no future problems.
func (t *Tracker) pollSources() (all []Problem, due time.Time) {
	all = []Problem{}
	for _, source := range t.sources {
		for _, p := range source() {
			if !p.ReportAfter.After(time.Now()) {
				all = append(all, p)
			} else if due.IsZero() || p.ReportAfter.Before(due) {
				due = p.ReportAfter
			}
		}
	}
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	since := make(map[problemKey]time.Time, len(all))
	for i := range all {
		p := &all[i]
		id := problemKey{p.Kind, p.Reason, p.AffectedScope}
		// A new error does not restart the clock.
		if p.Kind == ConfigStale || p.Kind == ConfigFailsClosed {
			id.reason = ""
		}
		if p.Since.IsZero() {
			p.Since = now
			if began, known := t.firstSeen[id]; known {
				p.Since = began
			}
		}
		since[id] = p.Since
	}
	t.firstSeen = since
	slices.SortStableFunc(all, func(a, b Problem) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.AffectedScope, b.AffectedScope))
	})
	return all, due
}

// LogChanges logs the problems that have begun or been resolved since the last
// call. Problems with the same reason share one line, even if they affect
// different parts of the configuration.
func (t *Tracker) LogChanges() { t.logChanges(t.ListActiveProblems()) }

func (t *Tracker) logChanges(all []Problem) {
	t.mu.Lock()
	defer t.mu.Unlock()
	parts, last := map[problemKey]int{}, map[Category]bool{}
	for i := range all {
		parts[problemKey{kind: all[i].Kind, reason: all[i].Reason}]++
		last[all[i].Kind] = true
	}
	for i := range all {
		p := &all[i]
		id := problemKey{kind: p.Kind, reason: p.Reason}
		n := parts[id]
		if n == 0 || t.loggedProblems[id] {
			continue
		}
		parts[id] = 0 // one line covers all parts
		p.logProblem(t.log, n)
	}
	for id := range t.loggedProblems {
		if !last[id.kind] {
			last[id.kind] = true // log each kind only once
			prefix := "resolved: "
			if at, ok := t.expires[id.kind]; ok && !time.Now().Before(at) {
				prefix = "not seen recently: " // the requests may only have stopped
			}
			t.log.Info(prefix+logMessagesByKind[id.kind], "problem", string(id.kind))
		}
	}
	t.expires = map[Category]time.Time{}
	for i := range all {
		p := &all[i]
		if at, ok := t.expires[p.Kind]; !p.Expires.IsZero() && (!ok || p.Expires.Before(at)) {
			t.expires[p.Kind] = p.Expires
		}
	}
	t.loggedProblems = map[problemKey]bool{}
	for id := range parts {
		t.loggedProblems[id] = true
	}
}

func (p *Problem) logProblem(log *slog.Logger, parts int) {
	level := slog.LevelWarn
	if p.TrafficImpact == ServesNone && p.Kind != ConfigFailsClosed {
		level = slog.LevelError
	}
	attrs := []slog.Attr{slog.String("problem", string(p.Kind)), slog.String("why", p.Reason)}
	if p.Hint != "" {
		attrs = append(attrs, slog.String("look_at", p.Hint))
	}
	if p.Error != "" {
		attrs = append(attrs, slog.String("error", p.Error))
	}
	if p.AffectedScope != "" {
		attrs = append(attrs, slog.String("affects", p.AffectedScope))
	}
	if parts > 1 {
		attrs = append(attrs, slog.Int("parts", parts))
	}
	log.LogAttrs(context.Background(), level, logMessagesByKind[p.Kind],
		append(attrs, slog.String("serves", string(p.TrafficImpact)))...)
}
