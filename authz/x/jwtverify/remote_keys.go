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
	// RetryDelay is the minimum time between a failed fetch and the next one. It
	// doubles with each further failure, up to MaxRetryDelay.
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
	fetchDone         chan struct{}
	earliestNextFetch time.Time
	retryDelay        time.Duration // after the last fetch, or 0 if it succeeded
	timer             *time.Timer   // nil until a fetch is scheduled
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
func (k *RemoteKeys) Prefetch() { k.startFetch(time.Now(), nil) }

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

// startFetch starts a fetch unless one is already in flight, and returns a
// channel that is closed when the fetch ends. It returns nil if the delay after
// a failed fetch has not yet passed. c may be nil.
func (k *RemoteKeys) startFetch(now time.Time, c Counters) <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.fetchDone == nil && !now.Before(k.earliestNextFetch) {
		k.fetchDone = make(chan struct{})
		go k.runFetch(c)
	}
	return k.fetchDone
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
	next := s.RenewAfter
	if err == nil {
		k.retryDelay = 0
	} else {
		k.retryDelay = max(s.RetryDelay, min(2*k.retryDelay, s.MaxRetryDelay))
		next = k.retryDelay
		if !errors.Is(err, ErrNotSent) {
			k.earliestNextFetch = time.Now().Add(next)
		}
	}
	if s.InBackground {
		k.scheduleFetch(next)
	}
	close(k.fetchDone)
	k.fetchDone = nil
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
