// Package delivery sends spans and log entries to collectors. A [Queue] accepts
// items from requests without blocking and sends them in batches. A [Sender]
// retries a batch that the collector cannot accept yet. [LossLogger] writes
// delivery problems to the proxy's log.
//
// A collector that restarts receives the items that were queued in the
// meantime. Items that do not fit in the queue or have waited longer than
// [Keep] are lost, and both kinds of loss are counted.
package delivery
