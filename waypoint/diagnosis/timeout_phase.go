package diagnosis

import (
	"cmp"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

const (
	// smallBodyBytes is a size that fits into the endpoint's initial
	// flow-control window, so the endpoint cannot have slowed the upload down.
	smallBodyBytes = 64 << 10
	// keepAliveRaceWindow is a generous round trip. An endpoint that closes a
	// reused connection any later has probably received the request.
	keepAliveRaceWindow = 250 * time.Millisecond
)

// identifyCauseOfDelay checks whether a request that timed out was delayed
// before the endpoint had received all of it. Examples are an injected fault
// delay and a slow upload by the client. If so, it stores the source of the
// delay in f.Phase. If the client disconnected while waiting, it may also
// change f.Cause to match the delay.
func (facts *Facts) identifyCauseOfDelay(f *failures.Failure) {
	r := facts.Record
	if f.Session || f.Begun {
		return
	}
	firstAttempt := cmp.Or(facts.FirstAttemptStart, r.Timing.PoolWait)
	firstSent := cmp.Or(facts.FirstAttemptStart, r.Timing.UpstreamFirstTx)
	lastReceived, received := r.Timing.DownstreamLastRx.Offset(), r.Timing.DownstreamLastRx != 0
	cause := f.Cause
	switch {
	case r.Flags.Has(telemetry.FlagDelayInjected) && (firstAttempt == 0 || firstAttempt.Offset() > f.After/2):
		f.Phase = failures.PhaseFaultDelay
		cause = failures.FaultInjected
	case f.Sent && firstSent.Offset() > f.After/2:
		f.Phase = failures.PhaseBeforeSending
	case r.GRPC:
		// A gRPC client may keep its side of a stream open.
	case facts.AwaitingRequestBody,
		received && lastReceived > f.After/2 && r.BytesReceived <= smallBodyBytes && r.BytesReceived > 0:
		f.Phase = failures.PhaseUpload
		cause = failures.SlowClient
	}
	if f.Cause == failures.NoAnswer {
		f.Cause = cause
	}
}

// isKeepAliveRace reports whether the endpoint closed a reused connection right
// after the request was written to it.
func (facts *Facts) isKeepAliveRace(f *failures.Failure) bool {
	return facts.ReusedConnection && f.After-facts.Record.Timing.UpstreamFirstTx.Offset() < keepAliveRaceWindow
}
