package delivery

import (
	"log/slog"
	"time"
)

// Quiet is how long the log says nothing more of what goes on as it did. A minute is what a person who follows a log during an outage
// can read, and finds later.
const Quiet = time.Minute

// Losses tells the log how one collector fares: when it does not take what it is sent, when something is lost, every minute for as long as
// that goes on, and when it is over. It belongs to the queue's goroutine.
type Losses struct {
	Log   *slog.Logger // names the collector
	What  string       // is sent, in the plural: "spans"
	Where string       // "the trace collector"

	lastRetryLog, lastLossLog, lastWarningLog time.Time // when the last line of each kind was written
	failing                                   bool      // a warning was written, and the end was not
	lostCount                                 uint64    // since the last warning
	lastErr                                   error
}

// Waits is told that a batch has to be sent again.
func (l *Losses) Waits(err error) {
	if now := time.Now(); !l.failing && now.Sub(l.lastRetryLog) >= Quiet {
		l.Log.Warn("failed to send "+l.What+" to "+l.Where+"; retrying", "error", err)
		l.lastRetryLog, l.failing = now, true
	}
}

// Add is told that n are lost. n may be 0, and why the warning of a collector that has taken everything ([Rejected]).
func (l *Losses) Add(n uint64, err error) {
	if n > 0 {
		l.lostCount, l.lastErr = l.lostCount+n, err
	} else if now := time.Now(); err != nil && now.Sub(l.lastWarningLog) >= Quiet {
		l.Log.Warn(l.Where+" accepted "+l.What+" with a warning", "warning", err)
		l.lastWarningLog = now
	}
}

// Tell writes what is due. taken: the collector has just taken a batch.
func (l *Losses) Tell(accepted bool) {
	switch {
	case l.lostCount > 0 && time.Since(l.lastLossLog) >= Quiet:
		l.End()
	case l.failing && accepted && l.lostCount == 0:
		l.Log.Info(l.Where + " is accepting " + l.What + " again")
		l.failing = false
	}
}

// End tells at once what has been lost since the last line. It is for a queue that ends; there may be more to tell.
func (l *Losses) End() {
	if l.lostCount > 0 {
		l.Log.Warn("dropped "+l.What+" that could not be delivered to "+l.Where, "error", l.lastErr,
			"lost", l.lostCount)
		l.lastLossLog, l.failing, l.lostCount = time.Now(), true, 0
	}
}
