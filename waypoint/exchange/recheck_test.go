package exchange

import (
	"crypto/sha256"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// addTestFilterFromSpec appends the test filter described by spec to the
// connection manager h. For example, the spec "policy NAME:VALUE" adds a filter
// that denies requests with that header.
//
// Every filter except "rate-limit" and "sleep" is also registered as an access
// control filter in h.RecheckPlan. A push that changes such a filter affects
// in-flight requests.
func addTestFilterFromSpec(h *compiled.HTTPManager, spec string) {
	if h.RecheckPlan == nil {
		h.RecheckPlan = new(recheck.Plan)
	}
	sum := sha256.Sum256([]byte(spec))
	key := recheck.ConfigHash(sum[:])
	switch name, value, _ := strings.Cut(spec, " "); name {
	case "policy":
		h.RecheckPlan.AddRBAC(key, headerDenyPolicy(value))
		h.Filters = append(h.Filters, compiled.NewFilter(headerDenyPolicy(value)))
	case "rate-limit", "sleep":
		h.Filters = append(h.Filters, testFilterByName(spec))
	default:
		f := testFilterByName(spec)
		f.IsRecheckStage = true
		h.RecheckPlan.AddGuard(key)
		h.Filters = append(h.Filters, f)
	}
}

// headerDenyPolicy denies requests that have the header NAME:VALUE.
type headerDenyPolicy string

func (headerDenyPolicy) Name() string                { return "policy" }
func (headerDenyPolicy) WritesRequestMetadata() bool { return false }

func (p headerDenyPolicy) Request(x *filter.Exchange) filter.Action {
	if denial, _ := p.Reevaluate(x, false); denial != nil {
		return x.SendLocalReply(filter.Reply{Status: 403, Details: denial.TerminationDetails})
	}
	return filter.Continue
}

func (p headerDenyPolicy) Reevaluate(x *filter.Exchange, stale bool) (*filter.Denial, bool) {
	name, value, _ := strings.Cut(string(p), ":")
	if got, _ := x.Request.Get(name); stale || got != value {
		return nil, !stale
	}
	return &filter.Denial{
		TerminationDetails: "new_policy",
		AuthzDecision:      telemetry.Authz{Verdict: &telemetry.Verdict{Policy: "shop/new"}},
	}, true
}

// A resetRecordingStream is a stream without data that records how it is reset.
type resetRecordingStream struct {
	message.Stream
	version            message.Version
	recordedResetCodes *[]message.ResetCode
}

func (s resetRecordingStream) Version() message.Version          { return s.version }
func (resetRecordingStream) Trailer() *header.Fields             { return nil }
func (resetRecordingStream) WriteHead(*message.Head, bool) error { return nil }
func (resetRecordingStream) Flush() error                        { return nil }
func (resetRecordingStream) Read([]byte) (int, error)            { return 0, io.EOF }
func (resetRecordingStream) Buffered() (int, bool)               { return 0, true }
func (resetRecordingStream) OnReset(func(*message.ResetError))   {}

func (s resetRecordingStream) Reset(code message.ResetCode) {
	if s.recordedResetCodes != nil {
		*s.recordedResetCodes = append(*s.recordedResetCodes, code)
	}
}

// TestPolicyRecheckIgnoresReusedExchange verifies that checking in-flight
// requests after a configuration change does not reset the wrong request.
// Request structs are pooled, so by the time the check reaches one it may hold
// another request.
func TestPolicyRecheckIgnoresReusedExchange(t *testing.T) {
	for _, c := range []struct {
		name        string
		generation  uint64
		hasUpstream bool
		wantReset   bool
	}{
		{"the same request", 1, true, true},
		{"between two attempts", 1, false, false},
		{"the next request", 2, true, false},
	} {
		var resets []message.ResetCode
		e := newExchange()
		if e.fwd.deadlines.generation = c.generation; c.hasUpstream {
			e.fwd.deadlines.upstream = resetRecordingStream{recordedResetCodes: &resets}
		}
		e.recheckAgainst(1, nil, recheck.Decision{Action: recheck.Deny, PolicyDenial: &filter.Denial{}}, false)
		if (e.fwd.deadlines.expiredTimeout() == endReasonConfigChanged) != c.wantReset ||
			slices.Contains(resets, message.Cancel) != c.wantReset {
			t.Errorf("%s: ending %v, resets %v; want a reset: %t", c.name, e.fwd.deadlines.expiredTimeout(),
				resets, c.wantReset)
		}
	}
}

func TestOnlyForwardedRequestsAreReauthorized(t *testing.T) {
	e := newExchange()
	e.recheck.chains = newTestEnv(t)
	e.fwd.deadlines.generation = 5
	if _, chains := e.beginRecheck(); chains != nil || e.fwd.deadlines.hasTimers {
		t.Error("a request without an upstream stream was pinned")
	}
	e.fwd.deadlines.upstream = resetRecordingStream{}
	if generation, chains := e.beginRecheck(); generation != 5 || chains == nil {
		t.Errorf("pin() = %d, %v; want generation 5 and the chains", generation, chains)
	}
	e.fwd.deadlines.release()
	if e.fwd.deadlines.generation == 5 {
		t.Error("the next request has the same generation")
	}
}
