package jwtverify

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
	"weak"
)

// minKeyAgeForRefetch is the minimum age that keys must have before a token with
// an unknown key triggers a new fetch. The limit is needed because any client
// can create such tokens.
const minKeyAgeForRefetch = 10 * time.Second

// A KeySource says how and when an issuer's keys are fetched.
type KeySource struct {
	// Fetch fetches the keys, within a time limit of its own. Only one call runs
	// at a time.
	Fetch func() (*KeySet, error)
	// FailureReason is the logged reason for a request that finds no keys.
	FailureReason string
	// Keys are fetched again at the age RenewAfter, while requests keep using
	// them. If that keeps failing, they are valid until the age ExpireAfter.
	RenewAfter, ExpireAfter time.Duration
	// RetryDelay is the time between a failed fetch and the next one. It doubles
	// with each further failure, up to MaxRetryDelay. A failure that no request has
	// met delays only the timer, so that a server which starts before its issuer
	// still accepts the first token.
	RetryDelay, MaxRetryDelay time.Duration
	// InBackground renews the keys and repeats a failed fetch on a timer, instead
	// of when a request needs them.
	InBackground bool
}

// ErrNotSent is the result of a fetch that could not even send its request. The
// next one may start without delay.
var ErrNotSent = errors.New("the request for the keys was not sent")

var (
	errNoKeys  = errors.New("JWKS is not available")
	errAborted = errors.New("the client has left")
)

// RemoteKeys fetches and caches the keys of one source. Filters may share it, so
// that the keys outlive a configuration. It has a goroutine only during a fetch,
// and stops fetching once it is garbage collected. It is safe for concurrent use.
type RemoteKeys struct {
	source KeySource
	latest atomic.Pointer[fetchedKeys]

	mu sync.Mutex
	// fetchDone is closed when the fetch in flight ends. It is nil if no fetch
	// is in flight.
	fetchDone chan struct{}
	// isWanted is true if a request has asked for a fetch since the last one ended.
	isWanted                        bool
	lastFetchEnd, earliestNextFetch time.Time
	// timerDelay grows with each failure, and requestDelay with each failure of a
	// wanted fetch. Both are 0 after a success.
	timerDelay, requestDelay time.Duration
	timer                    *time.Timer // nil until a fetch is scheduled
}

// fetchedKeys is the result of a successful fetch.
type fetchedKeys struct {
	keys                          *KeySet
	fetchedAt, renewAt, expiresAt time.Time
}

// NewRemoteKeys returns the keys of s. Nothing is fetched until a token needs
// them, or until [RemoteKeys.Prefetch] is called.
func NewRemoteKeys(s KeySource) *RemoteKeys { return &RemoteKeys{source: s} }

// Prefetch starts a fetch, and does not wait for it.
func (k *RemoteKeys) Prefetch() {
	k.mu.Lock()
	defer k.mu.Unlock()
	if !time.Now().Before(k.earliestNextFetch) {
		k.ensureFetch(nil)
	}
}

// Retry starts a fetch unless the last one ended less than the source's RetryDelay
// ago, however often fetches have failed. It returns a channel that is closed when
// the fetch ends, or nil if none is in flight.
func (k *RemoteKeys) Retry() <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	if time.Since(k.lastFetchEnd) >= k.source.RetryDelay {
		k.ensureFetch(nil)
	}
	return k.fetchDone
}

// Usable reports whether k has a key that can verify a token now.
func (k *RemoteKeys) Usable() bool {
	l := k.latest.Load()
	return l != nil && len(l.keys.keys) > 0 && time.Now().Before(l.expiresAt)
}

// current returns the keys that are valid for the request of v. If there are
// none, it starts a fetch and waits for it. It returns errAborted if the client
// disconnects while waiting. Any other error means that no keys are available.
func (k *RemoteKeys) current(v *verification) (*KeySet, error) {
	if l := k.latest.Load(); l != nil && v.now.Before(l.expiresAt) {
		if v.now.After(l.renewAt) {
			k.startFetch(v.now, v.filter.counters)
		}
		return l.keys, nil
	}
	if err := k.fetchAndWait(v); err != nil {
		return nil, err
	}
	if l := k.latest.Load(); l != nil && time.Now().Before(l.expiresAt) {
		return l.keys, nil
	}
	return nil, errNoKeys
}

// refetch looks for a newer JWKS after a token matched no key in oldKeys. It
// returns nil if there is no newer JWKS. If oldKeys is still the cached JWKS and
// is at least minKeyAgeForRefetch old, refetch fetches the JWKS again and waits
// for the result.
func (k *RemoteKeys) refetch(v *verification, oldKeys *KeySet) (*KeySet, error) {
	l := k.latest.Load()
	if l.keys == oldKeys && v.now.Sub(l.fetchedAt) >= minKeyAgeForRefetch {
		if err := k.fetchAndWait(v); errors.Is(err, errAborted) {
			return nil, err
		}
		l = k.latest.Load()
	}
	if l.keys == oldKeys {
		return nil, nil
	}
	return l.keys, nil
}

// fetchAndWait waits until a fetch ends, or until the client disconnects. It
// returns errNoKeys if no fetch may start yet.
func (k *RemoteKeys) fetchAndWait(v *verification) error {
	done := k.startFetch(v.now, v.filter.counters)
	if done == nil {
		return errNoKeys
	}
	if !v.request.Wait(done) {
		return errAborted
	}
	return nil
}

// startFetch starts a fetch for a request unless one is already in flight, and
// returns a channel that is closed when the fetch ends. It returns nil if the delay
// after a failed fetch has not yet passed. c may be nil.
func (k *RemoteKeys) startFetch(now time.Time, c Counters) <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.isWanted = true
	if !now.Before(k.earliestNextFetch) {
		k.ensureFetch(c)
	}
	return k.fetchDone
}

// ensureFetch starts a fetch unless one is in flight. k.mu must be held.
func (k *RemoteKeys) ensureFetch(c Counters) {
	if k.fetchDone == nil {
		k.fetchDone = make(chan struct{})
		go k.runFetch(c)
	}
}

func (k *RemoteKeys) runFetch(c Counters) {
	s := &k.source
	keys, err := s.Fetch()
	if err == nil {
		k.store(keys)
	}
	if c != nil {
		c.CountFetch(err == nil)
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	k.lastFetchEnd = time.Now()
	k.updateDelays(err)
	k.isWanted = false
	if s.InBackground {
		next := s.RenewAfter
		if err != nil {
			next = k.timerDelay
		}
		k.scheduleFetch(next)
	}
	close(k.fetchDone)
	k.fetchDone = nil
}

// updateDelays accounts for a fetch that has just ended with err. k.mu must be held.
func (k *RemoteKeys) updateDelays(err error) {
	if err == nil {
		k.timerDelay = 0
		k.requestDelay = 0
		k.earliestNextFetch = time.Time{}
		return
	}
	k.timerDelay = k.source.delayAfter(k.timerDelay)
	if k.isWanted && !errors.Is(err, ErrNotSent) {
		k.requestDelay = k.source.delayAfter(k.requestDelay)
		k.earliestNextFetch = k.lastFetchEnd.Add(k.requestDelay)
	}
}

// delayAfter returns the delay that follows last, which is 0 after a success.
func (s *KeySource) delayAfter(last time.Duration) time.Duration {
	return max(s.RetryDelay, min(2*last, s.MaxRetryDelay))
}

func (k *RemoteKeys) store(keys *KeySet) {
	if old := k.latest.Load(); old != nil && old.keys.digest == keys.digest {
		keys = old.keys // Keep the same pointer, so that cached tokens stay verified.
	}
	now := time.Now()
	k.latest.Store(&fetchedKeys{
		keys:      keys,
		fetchedAt: now,
		renewAt:   now.Add(k.source.RenewAfter),
		expiresAt: now.Add(k.source.ExpireAfter),
	})
}

// scheduleFetch starts a fetch after the delay d, in place of any that is already
// scheduled. Otherwise, each fetch for a forged key ID would add a series of
// renewals. k.mu must be held.
func (k *RemoteKeys) scheduleFetch(d time.Duration) {
	if k.timer != nil {
		k.timer.Reset(d)
		return
	}
	// The timer must not keep k alive once no filter uses it.
	p := weak.Make(k)
	k.timer = time.AfterFunc(d, func() {
		if k := p.Value(); k != nil {
			k.Prefetch()
		}
	})
}
