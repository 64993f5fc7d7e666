package diagnosis

import (
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// TestTimeoutIsAttributedToSlowestPhase verifies that the diagnosis names the
// phase in which a request spent most of its time. The client abandons each
// request after one second.
func TestTimeoutIsAttributedToSlowestPhase(t *testing.T) {
	at := func(ms time.Duration) telemetry.RelativeTime { return telemetry.At(ms * time.Millisecond) }
	for _, tt := range []struct {
		name                            string
		delayed                         bool
		firstAttempt, lastAttempt, sent telemetry.RelativeTime
		want                            failures.Phase
	}{
		{name: "still in the injected delay", delayed: true, want: failures.PhaseFaultDelay},
		{name: "long delay", delayed: true, lastAttempt: at(900), sent: at(901), want: failures.PhaseFaultDelay},
		{
			name:         "long delay and a retry",
			delayed:      true,
			firstAttempt: at(900),
			lastAttempt:  at(950),
			sent:         at(951),
			want:         failures.PhaseFaultDelay,
		},
		{name: "slow connection", lastAttempt: at(1), sent: at(900), want: failures.PhaseBeforeSending},
		{name: "short delay and a slow pod", delayed: true, lastAttempt: at(10), sent: at(11)},
		{name: "short delay and no connection", delayed: true, lastAttempt: at(10)},
		{name: "slow pod and a retry", firstAttempt: at(1), lastAttempt: at(800), sent: at(801)},
		{
			name:         "short delay, slow pod and a retry",
			delayed:      true,
			firstAttempt: at(10),
			lastAttempt:  at(800),
			sent:         at(801),
		},
	} {
		r := &telemetry.Record{Protocol: telemetry.HTTP11, Duration: telemetry.MillisOf(time.Second)}
		r.Timing.PoolWait = tt.lastAttempt
		r.Timing.UpstreamFirstTx = tt.sent
		if tt.delayed {
			r.Flags.Set(telemetry.FlagDelayInjected)
		}
		failure := Facts{Cause: failures.NoAnswer, Record: r, FirstAttemptStart: tt.firstAttempt}
		if got := failure.DiagnoseFailure().Phase; got != tt.want {
			t.Errorf("%s: phase = %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestLateCloseIsNotKeepAliveRace(t *testing.T) {
	for closedAfter, want := range map[time.Duration]bool{2 * time.Millisecond: true, 400 * time.Millisecond: false} {
		r := &telemetry.Record{Protocol: telemetry.HTTP11, Duration: telemetry.MillisOf(closedAfter)}
		r.Timing.UpstreamFirstTx = telemetry.At(time.Millisecond)
		failure := Facts{Cause: failures.EndpointReset, Record: r, ReusedConnection: true}
		if got := failure.DiagnoseFailure().ReusedConnection; got != want {
			t.Errorf("closed after %v: ReusedConnection = %v, want %v", closedAfter, got, want)
		}
	}
}
