package demo

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
)

// explain returns the waypoint's own reasons for the outcome of r, one per
// line.
func (r *loggedRequest) explain() string {
	switch {
	case r.failure != nil && r.failure.Verdict == "denied":
		return "denied: " + r.failure.Reason
	case r.failure != nil:
		return strings.TrimSpace(r.failure.Reason + "\n" + r.failure.LookAt)
	case r.err != nil:
		return ""
	case isTCPPort(r.service, r.port):
		return fmt.Sprintf("allowed: port %d is a TCP port, so policies apply to the connection", r.port)
	}
	e := &r.logEntry
	var lines []string
	if isLogged(e.AuthzReason) {
		lines = append(lines, e.AuthzResult+": "+e.AuthzReason)
	} else if !isLogged(e.FailureReason) {
		lines = append(lines, "the waypoint evaluated no policy")
	}
	if fmt.Sprint(e.Audited) == "true" {
		lines = append(lines, "an AUDIT policy matches")
	}
	for _, dryRun := range [][2]string{{"DENY", e.DryRunDeny}, {"ALLOW", e.DryRunAllow}} {
		if p, ok := authz.ParseSource(dryRun[1]); ok {
			lines = append(lines,
				fmt.Sprintf("dry run: %s policy %s/%s rules[%d] would match", dryRun[0], p.Namespace, p.Name, p.Rule))
		}
	}
	if isLogged(e.FailureReason) {
		lines = append(lines, e.FailureReason, e.TroubleshootingHint)
	}
	switch {
	case r.ignoredToken:
		lines = append(lines, "the token is ignored, because no RequestAuthentication applies to "+r.service.Name)
	case !r.signedToken && strings.HasPrefix(e.ResponseCodeDetails, "jwt_authn_access_denied"):
		lines = append(lines, "the demo does not fetch keys from a jwksUri; to send a token, use x-demo-claims")
	}
	return strings.Join(lines, "\n")
}

// failureRecordWait is how long the demo waits for the waypoint to record a
// request that got no complete response. There is no record if the request
// failed before it reached the waypoint.
const failureRecordWait = 2 * time.Second

// report passes the completed request r to the request log. If r has no
// complete response, it first looks for the waypoint's reason, in the
// background.
func (d *runningDemo) report(r *loggedRequest) {
	if r.err == nil {
		d.requestLog.addRequest(r)
		return
	}
	go func() {
		deadline := time.Now().Add(failureRecordWait)
		for r.failure == nil && time.Now().Before(deadline) {
			time.Sleep(logPollInterval)
			r.failure = d.findFailure(r)
		}
		d.requestLog.addRequest(r)
	}()
}

// findFailure returns the waypoint's record of r, or nil. A TCP connection has
// no request ID, so it is identified by its ends and its time.
func (d *runningDemo) findFailure(r *loggedRequest) *tap.Request {
	for _, f := range d.waypointServer.FailureLog().Recent.List(tap.Filter{Service: r.service.Host()}) {
		sameRequest := requestIDKey(f.ID) == requestIDKey(r.requestID)
		sameConnection := f.Method == "" && f.Port == r.port &&
			strings.HasSuffix(f.Client, istioname.TrimScheme(r.clientPod.ServiceAccount.Principal()))
		if (sameRequest || sameConnection) && f.Reason != "" && !f.End().Before(r.start) {
			return f
		}
	}
	return nil
}

// isLogged reports whether a field of the access log has a value.
func isLogged(field string) bool { return field != "" && field != "-" }

// filterWarnings is a log handler that passes on the warnings of the waypoint's
// filters, such as the error of a Lua script. The request may succeed in spite
// of them, so the access log does not have them.
type filterWarnings chan string

func (w filterWarnings) Enabled(_ context.Context, l slog.Level) bool { return l >= slog.LevelWarn }
func (w filterWarnings) WithAttrs([]slog.Attr) slog.Handler           { return w }
func (w filterWarnings) WithGroup(string) slog.Handler                { return w }

func (w filterWarnings) Handle(_ context.Context, r slog.Record) error {
	var filter, details string
	for a := range r.Attrs {
		if a.Key == "filter" {
			filter = a.Value.String()
		} else {
			details += fmt.Sprintf(" %s=%q", a.Key, a.Value)
		}
	}
	if filter != "" {
		select {
		case w <- fmt.Sprintf("%s: %s%s", filter, r.Message, details):
		default: // the log file has it too
		}
	}
	return nil
}
