package delivery

import (
	"log/slog"
	"time"
)

// Quiet is the minimum interval between repeated log messages about the same
// delivery problem. One message per minute is readable during an outage and
// easy to find afterward.
const Quiet = time.Minute

// LossLogger logs problems with delivering spans or log entries to one
// collector. It logs when a batch has to be retried, when items are lost, and
// when the collector recovers. While losses continue, it logs once per [Quiet]
// interval. It is not safe for concurrent use; only the queue's goroutine calls
// its methods.
type LossLogger struct {
	// Log is the destination of the messages. Its attributes should identify
	// the collector.
	Log *slog.Logger
	// What names the items in messages, in the plural, for example "spans".
	What string
	// Where names the collector in messages, for example "the trace collector".
	Where string

	// When each kind of message was last logged.
	lastRetryLogTime, lastLossLogTime, lastWarningLogTime time.Time
	// Warning logged, recovery not yet logged.
	deliveryFailing bool
	// Items lost since the last warning.
	lostItemCount uint64
	lastErr       error
}

// Waits records that sending a batch of spans or log entries failed with err
// and will be retried. It logs a warning, unless the problem has already been
// reported or the previous such warning was logged within the [Quiet] interval.
func (l *LossLogger) Waits(err error) {
	if now := time.Now(); !l.deliveryFailing && now.Sub(l.lastRetryLogTime) >= Quiet {
		l.Log.Warn("failed to send "+l.What+" to "+l.Where+"; retrying", "error", err)
		l.lastRetryLogTime, l.deliveryFailing = now, true
	}
}

// Add records that n spans or log entries were lost because of err.
// [LossLogger.Tell] or [LossLogger.End] logs the loss later.
//
// If n is 0 and err is non-nil, err is a warning from a collector that accepted
// every item; see [Rejected]. Add logs such a warning at most once per [Quiet]
// interval.
func (l *LossLogger) Add(n uint64, err error) {
	if n > 0 {
		l.lostItemCount, l.lastErr = l.lostItemCount+n, err
	} else if now := time.Now(); err != nil && now.Sub(l.lastWarningLogTime) >= Quiet {
		l.Log.Warn(l.Where+" accepted "+l.What+" with a warning", "warning", err)
		l.lastWarningLogTime = now
	}
}

// Tell logs how many spans or log entries have been lost, at most once per
// [Quiet] interval. Pass true for accepted if the collector has just accepted a
// batch. In that case Tell also logs that the collector has recovered, provided
// that a problem was logged earlier and all losses have been logged.
func (l *LossLogger) Tell(accepted bool) {
	switch {
	case l.lostItemCount > 0 && time.Since(l.lastLossLogTime) >= Quiet:
		l.End()
	case l.deliveryFailing && accepted && l.lostItemCount == 0:
		l.Log.Info(l.Where + " is accepting " + l.What + " again")
		l.deliveryFailing = false
	}
}

// End immediately logs the number of spans or log entries lost since the last
// message, if any. A [Queue] calls it before its sending goroutine exits. l
// remains usable afterward.
func (l *LossLogger) End() {
	if l.lostItemCount > 0 {
		l.Log.Warn("dropped "+l.What+" that could not be delivered to "+l.Where, "error", l.lastErr,
			"lost", l.lostItemCount)
		l.lastLossLogTime, l.deliveryFailing, l.lostItemCount = time.Now(), true, 0
	}
}
