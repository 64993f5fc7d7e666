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

	waited, told, heard time.Time // when the last line of each kind was written
	open                bool      // a warning was written, and the end was not
	lost                uint64    // since the last warning
	why                 error
}

// Waits is told that a batch has to be sent again.
func (l *Losses) Waits(why error) {
	if now := time.Now(); !l.open && now.Sub(l.waited) >= Quiet {
		l.Log.Warn("failed to send "+l.What+" to "+l.Where+"; retrying", "error", why)
		l.waited, l.open = now, true
	}
}

// Add is told that n are lost. n may be 0, and why the warning of a collector that has taken everything ([Rejected]).
func (l *Losses) Add(n uint64, why error) {
	if n > 0 {
		l.lost, l.why = l.lost+n, why
	} else if now := time.Now(); why != nil && now.Sub(l.heard) >= Quiet {
		l.Log.Warn(l.Where+" accepted "+l.What+" with a warning", "warning", why)
		l.heard = now
	}
}

// Tell writes what is due. taken: the collector has just taken a batch.
func (l *Losses) Tell(taken bool) {
	switch {
	case l.lost > 0 && time.Since(l.told) >= Quiet:
		l.End()
	case l.open && taken && l.lost == 0:
		l.Log.Info(l.Where + " is accepting " + l.What + " again")
		l.open = false
	}
}

// End tells at once what has been lost since the last line. It is for a queue that ends; there may be more to tell.
func (l *Losses) End() {
	if l.lost > 0 {
		l.Log.Warn("dropped "+l.What+" that could not be delivered to "+l.Where, "error", l.why, "lost", l.lost)
		l.told, l.open, l.lost = time.Now(), true, 0
	}
}
