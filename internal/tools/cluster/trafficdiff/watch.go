package trafficdiff

import (
	"fmt"
	"io"
	"slices"
	"time"
)

// This file decides for how many rounds the old and the new pods are watched.

// A Watch compares the traffic of a waypoint's old pods before a switch with that of its
// new pods. Call [Watch.SampleBefore] before the switch, [Watch.Judge] while the new pods
// start, and [Watch.Run] once they are ready.
type Watch struct {
	// Waypoint is the waypoint's name, for the progress messages that Log receives.
	Waypoint string
	Log      io.Writer
	// IsRevert is true if the switch returns to Envoy. Its traffic is only reported,
	// because it is often unstable when someone reverts.
	IsRevert bool
	// FiltersDeny is true if the old pods may deny requests other than by RBAC.
	FiltersDeny bool
	// MinRounds is for how many rounds the new pods are watched, even if their
	// traffic is clearly healthy sooner.
	MinRounds int
	// IsShared reports whether another waypoint also serves a host, as during a canary.
	// Its clients may reconnect there when the old pods stop. It may be nil.
	IsShared func(host string) bool

	// Before is the traffic of the old pods, and BeforeUnread is the reason why a part
	// of it could not be read, or "". [Watch.SampleBefore] sets both.
	Before       Sample
	BeforeUnread string

	after    Sample
	suspects []finding // regressions that a second sample has yet to confirm
}

// A Round is the traffic that the meters of several pods have sampled at the same time.
type Round struct {
	Sample Sample
	// Unread is the reason why some pod could not be sampled, or "".
	Unread string

	// The remaining fields apply only after the switch.

	// IsComplete is true if the old pods have stopped, so that the sampled ones have
	// all of the traffic.
	IsComplete bool
	// HasOldPod is true if a sampled pod existed before the switch.
	HasOldPod bool
	// Veto is the caller's own reason to undo the switch, or nil. Unlike a rise in
	// failures, it needs no second sample.
	Veto error
}

// A RegressionError means that requests fail because of a switch.
type RegressionError struct{ text string }

func (e *RegressionError) Error() string { return e.text }

// A Summary describes the traffic after a switch that can stay in place.
type Summary struct {
	// Passed has a line for each Service that passed, and Doubts has one for each
	// result that lacks evidence.
	Passed, Doubts []string
	// NotChecked names what the traffic did not show.
	NotChecked []string
}

// SampleBefore calls next for as many rounds of the old pods as the comparison needs.
func (w *Watch) SampleBefore(next func() Round) {
	// The totals show each client's usual outcomes. Two rounds show whether those
	// still hold, and whether the traffic is steady.
	start := time.Now()
	needsMore := func() bool {
		return !w.IsRevert && time.Since(start).Seconds() < maxSeconds && w.Before.contradictsTotals()
	}
	for i := 0; i < 2 || needsMore(); i++ {
		if i == patientRounds {
			fmt.Fprintln(w.Log, "waiting up to a minute, to see whether earlier denials and failures recur")
		}
		round := next()
		w.Before = w.Before.extend(round.Sample)
		if round.Unread != "" {
			w.BeforeUnread = round.Unread
			return
		}
	}
}

// Run calls next for rounds of the new pods, until they have had all of the traffic for
// long enough. Open connections stay with the old pods until those have drained, which
// Run awaits for at most drainTimeout. It returns the first error of next or of
// [Watch.Judge].
func (w *Watch) Run(drainTimeout time.Duration, next func() (Round, error)) (Summary, error) {
	deadline := time.Now().Add(drainTimeout)
	var judgedSince time.Time
	isComplete := false
	for {
		start := time.Now()
		round, err := next()
		if err != nil {
			return Summary{}, err
		}
		if round.IsComplete && !isComplete {
			isComplete = true
			judgedSince = start
			w.after = Sample{{earlier: w.after.sum().all, round: -1}} // the rounds start anew
		}
		round.IsComplete = isComplete // a new pod that stops later is no old one
		if err := w.Judge(round); err != nil {
			return Summary{}, err
		}

		var s Summary
		switch {
		case round.Unread != "":
			s.Doubts = append(s.Doubts, "the traffic could not be watched: "+round.Unread)
		case !isComplete && time.Now().After(deadline):
			s.Doubts = append(s.Doubts, "old pods are still draining their connections")
		case w.after == nil: // Judge has asked for a separate sample
			judgedSince = time.Now()
			continue
		case !isComplete, w.isPending() && time.Since(judgedSince).Seconds() < maxSeconds:
			continue
		default:
			s.Passed, s.Doubts, s.NotChecked = w.summarize()
			if w.BeforeUnread != "" {
				s.Doubts = append(s.Doubts, "the earlier traffic could not be read: "+w.BeforeUnread)
			}
		}
		for _, f := range w.suspects {
			s.Doubts = append(s.Doubts, "in one sample only, "+f.text)
		}
		return s, nil
	}
}

// Judge adds a round of the new pods. If the switch must be undone, it returns a
// [*RegressionError] or round.Veto.
func (w *Watch) Judge(round Round) error {
	s := slices.Clone(round.Sample)
	for i := range s {
		// Only a new pod's requests count from its start.
		if round.HasOldPod {
			s[i].earlier = nil
		} else {
			s[i].First.FailureCounts = nil
		}
	}
	w.after = w.after.extend(s)
	if w.IsRevert {
		return nil
	}

	if err := w.newFailure(); err != nil {
		return err
	}
	if round.Veto != nil {
		return round.Veto
	}

	all := w.findings(round.IsComplete && round.Unread == "")
	failed := slices.DeleteFunc(all, func(f finding) bool { return f.result != resultFailed })
	for _, f := range failed {
		f.text += w.after.example(f.flow)
		if slices.ContainsFunc(w.suspects, func(suspect finding) bool { return suspect.flow == f.flow }) {
			return &RegressionError{text: f.text}
		}
		w.suspects = append(w.suspects, f)
	}

	// A burst of errors, as when an application restarts, does not repeat in a
	// separate sample.
	if len(failed) > 0 {
		w.after = nil
		fmt.Fprintf(w.Log, "more requests seem to fail at waypoint %s; taking another sample\n", w.Waypoint)
	}
	return nil
}
