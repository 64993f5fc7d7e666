// Package problems has the one list of what is wrong with a waypoint itself: what it is, since when, whom it affects, and what is served meanwhile.
//
// The parts of the waypoint are its sources: each says what is wrong at the moment, and [List] knows since when. The proxy's log, the answers to istiod, /census,
// /top and the page of the admin port, and the metric waypoint_problems with the alerts on it are all written from here. What goes wrong with single requests is
// in package diagnosis.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package problems

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// Kind is what sort of problem it is. Metrics and JSON have the text.
type Kind string

// The kinds, with what the log says of one.
const (
	IstiodUnreachable      Kind = "istiod_away"        // no configuration comes
	CertificateUnavailable Kind = "certificate"        // there is none, or it ends and no new one has come
	CertificateRejected    Kind = "clients_refused"    // certificates are refused, by the waypoint or by its clients
	ServiceDown            Kind = "service_down"       // one that filters ask gives no answer
	PortClosed             Kind = "port_closed"        // a port cannot be opened
	ConfigFailsClosed      Kind = "config_refused"     // a part of the configuration cannot be honoured, and refuses
	ConfigStale            Kind = "config_behind"      // likewise, and its last good version serves
	ConfigPartlySupported  Kind = "config_not_exactly" // it is honoured, but not to the letter
)

// Kinds are all of them.
var AllKinds = []Kind{
	IstiodUnreachable, CertificateUnavailable, CertificateRejected, ServiceDown, PortClosed, ConfigFailsClosed,
	ConfigStale, ConfigPartlySupported,
}

var logMessages = map[Kind]string{
	IstiodUnreachable:      "istiod is unreachable",
	CertificateUnavailable: "workload certificate is missing or has not been renewed",
	CertificateRejected:    "connections are failing certificate verification",
	ServiceDown:            "an external service that filters depend on is unavailable",
	PortClosed:             "failed to open a listener port",
	ConfigFailsClosed:      "invalid or unsupported configuration; the affected requests fail closed",
	ConfigStale:            "invalid or unsupported configuration; keeping the last valid version",
	ConfigPartlySupported:  "some configuration is not fully supported",
}

// Serves is what clients get meanwhile.
type ServingState string

// What is served.
const (
	ServesAll      ServingState = "everything"
	ServesLastGood ServingState = "last_good" // the version from before
	ServesNone     ServingState = "nobody"
)

// Problem is one that lasts.
type Problem struct {
	Kind Kind `json:"kind"`
	// Reason says in a sentence what is wrong, and LookAt who has to do what; "": the reason says it.
	Reason string `json:"reason"`
	Hint   string `json:"look_at,omitempty"`
	// Error is what was said last, which changes while the reason is the same; "": nothing.
	Error string `json:"error,omitempty"`
	// Affects is the part of the configuration, or the clients; "": all of the waypoint.
	Affects string       `json:"affects,omitempty"`
	Serves  ServingState `json:"serves"`
	// Since is when it began. A source that does not know leaves it to the list.
	Since time.Time `json:"since"`
	// Due is when it will count as a problem, unless something changes before. Until then nobody is told. Zero: it does now.
	ActiveAt time.Time `json:"-"`
}

// Source says what is wrong at the moment, and what time alone will make so. Whatever else begins a problem has to ring the list's [Bell].
type Source func() []Problem

// List has the problems of all its sources. All methods may be called from any goroutine.
type List struct {
	log      *slog.Logger
	notifier Notifier
	sources  []Source

	mu        sync.Mutex
	firstSeen map[problemKey]time.Time
	logged    map[problemKey]bool // without affects
}

// problem is what makes two the same one.
type problemKey struct {
	kind            Kind
	reason, affects string
}

// New returns a list. Sources are called from any goroutine.
func New(log *slog.Logger, notifier Notifier, sources ...Source) *List {
	return &List{log: log, notifier: notifier, sources: sources}
}

// Now returns what is wrong, the oldest first.
func (l *List) Current() []Problem {
	all, _ := l.pollSources()
	return all
}

// ask asks the sources. due is when the next problem that is not one yet will be; zero: there is none.
func (l *List) pollSources() (all []Problem, due time.Time) {
	all = []Problem{}
	for _, source := range l.sources {
		for _, p := range source() {
			if !p.ActiveAt.After(time.Now()) {
				all = append(all, p)
			} else if due.IsZero() || p.ActiveAt.Before(due) {
				due = p.ActiveAt
			}
		}
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	since := make(map[problemKey]time.Time, len(all))
	for i := range all {
		p := &all[i]
		id := problemKey{p.Kind, p.Reason, p.Affects}
		if p.Kind == ConfigStale || p.Kind == ConfigFailsClosed { // the same part, with another mistake
			id.reason = ""
		}
		if p.Since.IsZero() {
			p.Since = now
			if began, known := l.firstSeen[id]; known {
				p.Since = began
			}
		}
		since[id] = p.Since
	}
	l.firstSeen = since
	slices.SortStableFunc(all, func(a, b Problem) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Affects, b.Affects))
	})
	return all, due
}

// Tell writes what has begun, and what is over, into the log: one line for each reason, however many parts it concerns.
func (l *List) LogChanges() { l.logChanges(l.Current()) }

func (l *List) logChanges(all []Problem) {
	l.mu.Lock()
	defer l.mu.Unlock()
	parts, last := map[problemKey]int{}, map[Kind]bool{}
	for i := range all {
		parts[problemKey{kind: all[i].Kind, reason: all[i].Reason}]++
		last[all[i].Kind] = true
	}
	for i := range all {
		p := &all[i]
		id := problemKey{kind: p.Kind, reason: p.Reason}
		n := parts[id]
		if n == 0 || l.logged[id] {
			continue
		}
		parts[id] = 0 // told for all
		p.writeLog(l.log, n)
	}
	for id := range l.logged {
		if !last[id.kind] {
			last[id.kind] = true // once
			l.log.Info("resolved: "+logMessages[id.kind], "problem", string(id.kind))
		}
	}
	l.logged = map[problemKey]bool{}
	for id := range parts {
		l.logged[id] = true
	}
}

func (p *Problem) writeLog(log *slog.Logger, parts int) {
	level := slog.LevelWarn
	if p.Serves == ServesNone && p.Kind != ConfigFailsClosed {
		level = slog.LevelError
	}
	attrs := []slog.Attr{slog.String("problem", string(p.Kind)), slog.String("why", p.Reason)}
	if p.Hint != "" {
		attrs = append(attrs, slog.String("look_at", p.Hint))
	}
	if p.Error != "" {
		attrs = append(attrs, slog.String("error", p.Error))
	}
	if p.Affects != "" {
		attrs = append(attrs, slog.String("affects", p.Affects))
	}
	if parts > 1 {
		attrs = append(attrs, slog.Int("parts", parts))
	}
	log.LogAttrs(context.Background(), level, logMessages[p.Kind],
		append(attrs, slog.String("serves", string(p.Serves)))...)
}
