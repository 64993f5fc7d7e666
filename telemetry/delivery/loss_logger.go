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
	lostItemCount   uint64
	lastDeliveryErr error
}

// Waits logs a warning that sending a batch of spans or log entries failed with
// err and will be retried. It logs at most once per collector outage, and at
// most once per [Quiet] interval.
func (l *LossLogger) Waits(err error) {
	if now := time.Now(); !l.deliveryFailing && now.Sub(l.lastRetryLogTime) >= Quiet {
		l.Log.Warn("failed to send "+l.What+" to "+l.Where+"; retrying", "error", err)
		l.lastRetryLogTime = now
		l.deliveryFailing = true
	}
}

// Add counts n spans or log entries as lost because of err. It does not log the
// loss; a later call to [LossLogger.Tell] or [LossLogger.End] does.
//
// As a special case, n may be 0 with a non-nil err. This means that the
// collector accepted every item but returned a warning; see [Rejected]. Add
// logs such warnings itself, at most once per [Quiet] interval.
func (l *LossLogger) Add(n uint64, err error) {
	if n > 0 {
		l.lostItemCount += n
		l.lastDeliveryErr = err
	} else if now := time.Now(); err != nil && now.Sub(l.lastWarningLogTime) >= Quiet {
		l.Log.Warn(l.Where+" accepted "+l.What+" with a warning", "warning", err)
		l.lastWarningLogTime = now
	}
}

// Tell logs the number of spans or log entries that have been lost, but at most
// once per [Quiet] interval.
//
// Set accepted if the collector has just accepted a batch. If an outage was
// logged earlier and no losses remain to be logged, Tell then logs that the
// collector has recovered.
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
		l.Log.Warn("dropped "+l.What+" that could not be delivered to "+l.Where, "error", l.lastDeliveryErr,
			"lost", l.lostItemCount)
		l.lastLossLogTime = time.Now()
		l.deliveryFailing = true
		l.lostItemCount = 0
	}
}
