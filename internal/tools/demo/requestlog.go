package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// A loggedRequest describes one demo request, both as the client saw it and as
// the waypoint's access log reports it.
type loggedRequest struct {
	start         time.Time
	clientPod     *manifests.Pod
	service       *manifests.Service
	port          uint16
	method        string
	uri           string
	signedToken   bool // the demo added a token
	ignoredToken  bool // no RequestAuthentication verifies that token
	requestID     string
	status        int
	respondingPod string
	latency       time.Duration
	err           error
	logEntry      accessLogEntry
	// failure is the waypoint's record of a request that has err set, if any.
	failure *tap.Request
}

// An accessLogEntry holds the fields of the waypoint's access log that the demo
// prints.
type accessLogEntry struct {
	RequestID           string `json:"request_id"`
	ResponseCodeDetails string `json:"details"`
	ResponseFlags       string `json:"flags"`
	Route               string `json:"route"`
	FailureReason       string `json:"failure"`
	TroubleshootingHint string `json:"look_at"`
	AuthzResult         string `json:"authz_result"`
	AuthzReason         string `json:"authz_reason"`
	Audited             any    `json:"audited"`
	DryRunAllow         string `json:"dry_run_allow"` // the matching rule, if any
	DryRunDeny          string `json:"dry_run_deny"`
}

// A requestLog joins two views of each demo request: the client's, and the
// waypoint's access log entry. It matches them by x-request-id and sends the
// combined records to its subscribers.
type requestLog struct {
	accessLogFile *os.File
	quit          chan struct{}
	done          chan struct{}

	mu              sync.Mutex
	pendingRequests map[string]*loggedRequest
	pendingEntries  map[string]accessLogEntry
	watchers        map[chan *loggedRequest]bool // receivers of completed records
}

// logPollInterval is how often the access log is checked for new entries. The
// waypoint flushes it once a second.
const logPollInterval = 50 * time.Millisecond

func newRequestLog(path string) (*requestLog, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDONLY, 0o600)
	if err != nil {
		return nil, err
	}
	l := &requestLog{
		accessLogFile:   f,
		quit:            make(chan struct{}),
		done:            make(chan struct{}),
		pendingRequests: map[string]*loggedRequest{},
		pendingEntries:  map[string]accessLogEntry{},
		watchers:        map[chan *loggedRequest]bool{},
	}
	go l.tailAccessLog()
	return l, nil
}

func (l *requestLog) close() {
	close(l.quit)
	<-l.done
	_ = l.accessLogFile.Close()
}

func (l *requestLog) tailAccessLog() {
	defer close(l.done)
	var rest []byte
	for {
		b, err := io.ReadAll(l.accessLogFile) // continues where the last read ended
		if err != nil {
			return
		}
		rest = append(rest, b...)
		for {
			line, after, ok := bytes.Cut(rest, []byte("\n"))
			if !ok {
				break
			}
			rest = after
			var e accessLogEntry
			if json.Unmarshal(line, &e) == nil && e.RequestID != "" {
				l.addLogEntry(e)
			}
		}
		select {
		case <-l.quit:
			return
		case <-time.After(logPollInterval):
		}
	}
}

// requestIDKey returns the x-request-id value id without the one digit that the
// proxy overwrites with its tracing decision. The ID that was sent and the ID
// in the access log thus have the same key.
func requestIDKey(id string) string {
	if len(id) == 36 {
		return id[:14] + id[15:]
	}
	return id
}

func (l *requestLog) addLogEntry(e accessLogEntry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := requestIDKey(e.RequestID)
	if r := l.pendingRequests[key]; r != nil {
		delete(l.pendingRequests, key)
		r.logEntry = e
		l.notifyWatchers(r)
		return
	}
	if len(l.pendingEntries) > 1000 { // drop entries that no request claimed
		clear(l.pendingEntries)
	}
	l.pendingEntries[key] = e
}

// addRequest records a request as the client saw it. The record is sent to the
// subscribed channels once its access log entry has arrived, or immediately if
// there may never be one.
func (l *requestLog) addRequest(r *loggedRequest) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key := requestIDKey(r.requestID)
	if e, ok := l.pendingEntries[key]; ok {
		delete(l.pendingEntries, key)
		r.logEntry = e
		l.notifyWatchers(r)
		return
	}
	if r.err != nil || isTCPPort(r.service, r.port) {
		l.notifyWatchers(r)
		return
	}
	l.pendingRequests[key] = r
}

func (l *requestLog) notifyWatchers(r *loggedRequest) {
	for w := range l.watchers {
		select {
		case w <- r:
		default: // drop the record rather than block
		}
	}
}

// subscribeToCompletedRequests returns a channel that receives a record for
// each demo request, once the request has been matched with its access log
// entry or has failed.
func (l *requestLog) subscribeToCompletedRequests() chan *loggedRequest {
	c := make(chan *loggedRequest, 1000)
	l.mu.Lock()
	l.watchers[c] = true
	l.mu.Unlock()
	return c
}

// format returns the output line for r, followed by the indented explanation.
func (r *loggedRequest) format() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s  %s  %s %s:%d%s  ", r.start.Format("15:04:05"), r.clientPod.ServiceAccount.Name, r.method,
		r.service.Name, r.port, r.uri)
	switch {
	case r.failure != nil && r.failure.Verdict == "denied":
		b.WriteString("→ DENIED  connection closed")
	case errors.Is(r.err, context.Canceled):
		b.WriteString("→ failed: the client disconnected")
	case r.err != nil:
		fmt.Fprintf(&b, "→ failed: %v", r.err)
	case strings.HasPrefix(r.logEntry.ResponseCodeDetails, "rbac_access_denied"):
		fmt.Fprintf(&b, "→ %d DENIED  %s", r.status, r.logEntry.ResponseCodeDetails)
	default:
		fmt.Fprintf(&b, "→ %d", r.status)
		if r.respondingPod != "" {
			fmt.Fprintf(&b, " from %s", r.respondingPod)
		}
		if r.logEntry.ResponseCodeDetails != "" {
			fmt.Fprintf(&b, "  %s", r.logEntry.ResponseCodeDetails)
		}
		if r.logEntry.ResponseFlags != "" && r.logEntry.ResponseFlags != "-" {
			fmt.Fprintf(&b, " (%s)", r.logEntry.ResponseFlags)
		}
		if r.logEntry.Route != "" && r.logEntry.Route != "default" {
			fmt.Fprintf(&b, "  route %s", r.logEntry.Route)
		}
	}
	fmt.Fprintf(&b, "  %s\n", r.latency.Round(10*time.Microsecond))
	for line := range strings.Lines(r.explain()) {
		b.WriteString("          " + strings.TrimRight(line, "\n") + "\n")
	}
	return b.String()
}
