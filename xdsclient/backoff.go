package xdsclient

import (
	"math/rand/v2"
	"time"
)

// Backoff is an exponential back-off with jitter: attempt n (from 0) waits a random time between the half and the whole of
// Initial·2ⁿ, at most Max. Never less than the half, because istiod limits the rate of new streams; random, because all proxies
// lose a restarted istiod at the same moment. A stream that was answered and lived for at least Max starts the count anew.
type Backoff struct {
	Initial time.Duration // default 500 ms
	Max     time.Duration // default 30 s
	// Waiting is Max for as long as no configuration has come and nobody answers at the address: a pod that waits for it serves nobody, and
	// an address where nobody listens is no istiod that could be overwhelmed. Default 2 s.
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
		b.Waiting = defaultWaitingBackoff
	}
	b.Waiting = min(b.Waiting, b.Max)
	return b
}

// whileWaiting is the back-off of a client that has no configuration yet.
func (b Backoff) beforeFirstConfig() Backoff {
	b.Max, b.Initial = b.Waiting, min(b.Initial, b.Waiting)
	return b
}

// wait returns how long to wait before the attempt that follows n failed ones. random is in [0, 1).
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

// next is wait with a random number.
func (b Backoff) randomDelay(n int) time.Duration { return b.delay(n, rand.Float64()) }
