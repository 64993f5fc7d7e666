package jwtauthn

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

const (
	// defaultCacheDuration is how long fetched keys stay valid if
	// cache_duration is unset. It is Envoy's default.
	defaultCacheDuration = 10 * time.Minute
	// jwksRenewalLeadTime is how long before their expiry keys are fetched
	// again. The lead time is a tenth of the cache duration if that is longer,
	// but at most half of the cache duration. Requests keep using the existing
	// keys during the fetch.
	jwksRenewalLeadTime = 5 * time.Second
	// defaultFetchTimeout limits a fetch if http_uri.timeout is unset. It is
	// the value that istiod sets.
	defaultFetchTimeout = 5 * time.Second
	// defaultRefetchDelay is the minimum time between a failed fetch and the
	// next one. It is Envoy's default for async_fetch. Without async_fetch,
	// Envoy would fetch again for every request.
	defaultRefetchDelay = time.Second
	// minJWKSAgeForRefetch is the minimum age that keys must have before a
	// token with an unknown key triggers a new fetch. The limit is needed
	// because any client can create such tokens.
	minJWKSAgeForRefetch = 10 * time.Second
)

// A jwksSource is a compiled remote_jwks. It specifies where the keys are and
// how they are fetched.
type jwksSource struct {
	cluster, scheme, authority, path     string
	timeout, cacheDuration, refetchDelay time.Duration
	asyncFetch                           bool // fetch keys before a request needs them
	maxRetries                           uint32
	baseBackoff, maxBackoff              time.Duration // delays between retries
}

func newJWKSSource(c *jwtv3.RemoteJwks) (s jwksSource, err error) {
	at, err := url.Parse(c.GetHttpUri().GetUri())
	if err != nil || at.Host == "" || (at.Scheme != "http" && at.Scheme != "https") {
		// It is not quoted, because a password in a malformed URL cannot be found.
		return s, errors.New("http_uri.uri: not a valid server URL; it must be http://HOST/PATH or https://HOST/PATH")
	}
	s = jwksSource{
		cluster:       c.GetHttpUri().GetCluster(),
		scheme:        at.Scheme,
		authority:     at.Host,
		path:          at.RequestURI(),
		timeout:       c.GetHttpUri().GetTimeout().AsDuration(),
		cacheDuration: xdsvalue.DurationOr(c.GetCacheDuration(), defaultCacheDuration),
		asyncFetch:    c.GetAsyncFetch() != nil,
		refetchDelay: max(
			xdsvalue.DurationOr(c.GetAsyncFetch().GetFailedRefetchDuration(), defaultRefetchDelay), time.Millisecond),
	}
	if s.timeout <= 0 {
		s.timeout = defaultFetchTimeout
	}
	if r := c.GetRetryPolicy(); r != nil { // unset fields get Envoy's defaults
		s.maxRetries = xdsvalue.ValueOr(r.GetNumRetries(), 1)
		s.baseBackoff = max(xdsvalue.DurationOr(r.GetRetryBackOff().GetBaseInterval(), time.Second), time.Millisecond)
		s.maxBackoff = max(xdsvalue.DurationOr(r.GetRetryBackOff().GetMaxInterval(), 10*s.baseBackoff), s.baseBackoff)
	}
	return s, nil
}

// A jwksFetcher fetches and caches the keys of one jwksSource. All filters with
// the same source share it, so the keys survive a configuration push.
type jwksFetcher struct {
	jwksSource
	clusters   *cluster.Manager
	outages    *callout.OutageTracker
	latestJWKS atomic.Pointer[fetchedJWKS]

	mu sync.Mutex
	// fetchDone is closed when the fetch in flight ends. It is nil if no fetch
	// is in flight.
	fetchDone         chan struct{}
	earliestNextFetch time.Time
}

// A fetchedJWKS is the result of a successful fetch.
type fetchedJWKS struct {
	keys                          *keySet
	bodyHash                      [sha256.Size]byte
	fetchedAt, renewAt, expiresAt time.Time
}

// currentKeys returns the keys that are valid at now. If there are none, it
// starts a fetch and waits for it. It returns [callout.ErrAborted] if the
// client disconnects while waiting. Any other error means that no keys are
// available.
func (f *jwksFetcher) currentKeys(x *filter.Exchange, now time.Time, c *filterCounters) (*keySet, error) {
	if l := f.latestJWKS.Load(); l != nil && now.Before(l.expiresAt) {
		if now.After(l.renewAt) {
			f.startFetch(now, c)
		}
		return l.keys, nil
	}
	if err := f.waitForFetch(x, f.startFetch(now, c)); err != nil {
		return nil, err
	}
	if l := f.latestJWKS.Load(); l != nil && time.Now().Before(l.expiresAt) {
		return l.keys, nil
	}
	return nil, errNoKeys
}

var errNoKeys = errors.New("JWKS is not available")

// refetchKeys looks for a newer JWKS after a token matched no key in oldKeys.
// It returns nil if there is no newer JWKS. If oldKeys is still the cached JWKS
// and is at least minJWKSAgeForRefetch old, refetchKeys fetches the JWKS again
// and waits for the result.
func (f *jwksFetcher) refetchKeys(
	x *filter.Exchange, oldKeys *keySet, now time.Time, c *filterCounters,
) (*keySet, error) {
	l := f.latestJWKS.Load()
	if l.keys == oldKeys && now.Sub(l.fetchedAt) >= minJWKSAgeForRefetch {
		if err := f.waitForFetch(x, f.startFetch(now, c)); errors.Is(err, callout.ErrAborted) {
			return nil, err
		}
		l = f.latestJWKS.Load()
	}
	if l.keys == oldKeys {
		return nil, nil
	}
	return l.keys, nil
}

// waitForFetch waits until a JWKS fetch ends, which closes the channel done, or
// until the client of the request x disconnects. It returns errNoKeys if the
// channel is nil.
func (f *jwksFetcher) waitForFetch(x *filter.Exchange, done <-chan struct{}) error {
	if done == nil {
		return errNoKeys
	}
	return callout.WaitUnlessAborted(x, done)
}

// startFetch starts a fetch unless one is already in flight, and returns a
// channel that is closed when the fetch ends. It returns nil if the delay after
// a failed fetch has not yet passed.
func (f *jwksFetcher) startFetch(now time.Time, c *filterCounters) <-chan struct{} {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.fetchDone == nil && !now.Before(f.earliestNextFetch) {
		f.fetchDone = make(chan struct{})
		go f.runFetch(c)
	}
	return f.fetchDone
}

func (f *jwksFetcher) runFetch(c *filterCounters) {
	// A cluster from the same push may not exist yet.
	known := f.clusters.Get(f.cluster) != nil
	l, err := f.fetchWithRetries()
	if err == nil {
		if old := f.latestJWKS.Load(); old != nil && old.bodyHash == l.bodyHash {
			// Keep the same pointer, so that cached tokens stay verified.
			l.keys = old.keys
		}
		f.latestJWKS.Store(l)
	}
	if known || !f.asyncFetch {
		f.outages.RecordCall("the JWKS endpoint", f.cluster, true, err)
	}
	c.recordJWKSFetch(err)
	next := f.refetchDelay
	if err == nil {
		next = time.Until(l.renewAt)
	}
	if f.asyncFetch {
		f.scheduleFetch(next)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err != nil && known {
		f.earliestNextFetch = time.Now().Add(f.refetchDelay)
	}
	close(f.fetchDone)
	f.fetchDone = nil
}

// fetchWithRetries fetches the keys and retries failures up to f.maxRetries
// times with jittered exponential backoff. f.timeout limits all attempts
// together.
func (f *jwksFetcher) fetchWithRetries() (l *fetchedJWKS, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), f.timeout)
	defer cancel()
	wait := f.baseBackoff
	for left := f.maxRetries; ; left-- {
		if l, err = f.fetchOnce(ctx); err == nil || left == 0 {
			return l, err
		}
		select {
		case <-time.After(rand.N(wait)):
			wait = min(2*wait, f.maxBackoff)
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (f *jwksFetcher) fetchOnce(ctx context.Context) (*fetchedJWKS, error) {
	q := &message.Head{Method: http.MethodGet, Scheme: f.scheme, Authority: f.authority, Path: f.path}
	// Some firewalls reject requests without a User-Agent. This is Envoy's value,
	// so rules that allow Envoy keep working.
	q.Fields.AppendByID(header.UserAgent, "Go-browser")
	head, body, err := rpc.DoHTTP(ctx, f.clusters, f.cluster, q, nil)
	if err != nil {
		return nil, err
	}
	if head.Status != http.StatusOK {
		return nil, fmt.Errorf("cluster %q: HTTP status %d", f.cluster, head.Status)
	}
	set, err := parseJWKS(body)
	if err != nil {
		return nil, fmt.Errorf("cluster %q: response is not a valid JWKS: %w", f.cluster, err)
	}
	now := time.Now()
	early := min(max(jwksRenewalLeadTime, f.cacheDuration/10), f.cacheDuration/2)
	return &fetchedJWKS{
		keys:      set,
		bodyHash:  sha256.Sum256(body),
		fetchedAt: now,
		renewAt:   now.Add(f.cacheDuration - early),
		expiresAt: now.Add(f.cacheDuration),
	}, nil
}
