package xdsclient

import (
	"math/rand/v2"
	"time"
)

// Backoff configures exponential backoff with jitter for reconnecting. The
// limit for attempt n, counted from 0, is Initial·2ⁿ, capped at Max, and the
// client waits a random time between half of that limit and the limit itself.
//
// The wait is at least half of the limit because istiod rate-limits new
// streams. It is random because all proxies lose their connections at the same
// time when istiod restarts. The count is reset after a stream that received a
// response and lasted at least Max.
type Backoff struct {
	Initial time.Duration // first limit; the default is 500 ms
	Max     time.Duration // highest limit; the default is 30 s
	// Waiting replaces Max while the client has never received a response and
	// the control plane is unavailable. A pod without configuration serves no
	// traffic, and fast retries cannot overload an istiod that is not running.
	// The default is 2 seconds.
	Waiting time.Duration
}

func (b Backoff) withDefaults() Backoff {
	if b.Initial <= 0 {
		b.Initial = defaultInitialBackoff
	}
	if b.Max <= 0 {
		b.Max = defaultMaxBackoff
	}
	b.Max = max(b.Max, b.Initial)
	if b.Waiting <= 0 {
		b.Waiting = defaultStartupMaxBackoff
	}
	b.Waiting = min(b.Waiting, b.Max)
	return b
}

// cappedForStartup returns the backoff settings to use until the client has
// received its first configuration. They equal b, except that delays are capped
// at b.Waiting.
func (b Backoff) cappedForStartup() Backoff {
	b.Max = b.Waiting
	b.Initial = min(b.Initial, b.Waiting)
	return b
}

// delay returns how long to wait before the attempt that follows n failed
// attempts. random, in [0, 1), provides the jitter.
func (b Backoff) delay(n int, random float64) time.Duration {
	d := b.Initial
	for range n {
		if d >= b.Max/2 {
			d = b.Max
			break
		}
		d *= 2
	}
	return d/2 + time.Duration(random*float64(d/2))
}

// randomDelay returns the delay after n failed attempts, with random jitter.
func (b Backoff) randomDelay(n int) time.Duration { return b.delay(n, rand.Float64()) }
