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
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/rpc"
	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

const (
	// defaultLife is how long fetched keys are good without cache_duration: Envoy's default.
	defaultCacheDuration = 10 * time.Minute
	// renewal is how long before their end keys are fetched anew, or a tenth of their life, if that is longer: meanwhile requests go on
	// with those that are there.
	renewalLeadTime = 5 * time.Second
	// defaultTimeout bounds a fetch without http_uri.timeout: what istiod sets.
	defaultFetchTimeout = 5 * time.Second
	// defaultPause is how long nobody asks again after a fetch that failed: Envoy's default for async_fetch. Without async_fetch
	// each of its requests would ask.
	defaultRefetchDelay = time.Second
	// unknownKeyPause is how old keys must be before a token that names another one has them fetched. Anybody can make such tokens.
	unknownKeyRefetchAge = 10 * time.Second
)

// source is a remote_jwks: where keys are, and how they are fetched.
type jwksSource struct {
	cluster, scheme, authority, path     string
	timeout, cacheDuration, refetchDelay time.Duration
	asyncFetch                           bool // async_fetch: keys are there before somebody asks
	maxRetries                           uint32
	baseBackoff, maxBackoff              time.Duration // between retries
}

func newJWKSSource(c *jwtv3.RemoteJwks) (s jwksSource, err error) {
	at, err := url.Parse(c.GetHttpUri().GetUri())
	if err != nil || at.Host == "" || at.Scheme != "http" && at.Scheme != "https" {
		return s, fmt.Errorf("http_uri.uri: %q is not a valid server URL", c.GetHttpUri().GetUri())
	}
	s = jwksSource{
		cluster: c.GetHttpUri().GetCluster(), scheme: at.Scheme, authority: at.Host, path: at.RequestURI(),
		timeout:       c.GetHttpUri().GetTimeout().AsDuration(),
		cacheDuration: xdsvalue.Duration(c.GetCacheDuration(), defaultCacheDuration),
		asyncFetch:    c.GetAsyncFetch() != nil, refetchDelay: max(
			xdsvalue.Duration(c.GetAsyncFetch().GetFailedRefetchDuration(), defaultRefetchDelay), time.Millisecond),
	}
	if s.timeout <= 0 {
		s.timeout = defaultFetchTimeout
	}
	if r := c.GetRetryPolicy(); r != nil { // with Envoy's defaults
		s.maxRetries = xdsvalue.Or(r.GetNumRetries(), 1)
		s.baseBackoff = max(xdsvalue.Duration(r.GetRetryBackOff().GetBaseInterval(), time.Second), time.Millisecond)
		s.maxBackoff = max(xdsvalue.Duration(r.GetRetryBackOff().GetMaxInterval(), 10*s.baseBackoff), s.baseBackoff)
	}
	return s, nil
}

// remote has the keys of a source. All filters with that source share it, so that a push does not lose them.
type jwksFetcher struct {
	jwksSource
	clusters *cluster.Manager
	services *callout.OutageTracker
	latest   atomic.Pointer[fetchedJWKS]

	mu               sync.Mutex
	fetchDone        chan struct{} // closed when the fetch that is on its way ends; nil: there is none
	nextFetchAllowed time.Time     // when the next one may begin
}

// fetched is what a fetch has brought.
type fetchedJWKS struct {
	set                           *keySet
	bodyHash                      [sha256.Size]byte
	fetchedAt, renewAt, expiresAt time.Time
}

// keys returns the keys that are good now, and waits for them if there are none. An error is consult.ErrGone, or means that there are none.
func (r *jwksFetcher) currentKeys(x *filter.Exchange, now time.Time, c *filterCounters) (*keySet, error) {
	if l := r.latest.Load(); l != nil && now.Before(l.expiresAt) {
		if now.After(l.renewAt) {
			r.startFetch(now, c)
		}
		return l.set, nil
	}
	if err := r.waitForFetch(x, r.startFetch(now, c)); err != nil {
		return nil, err
	}
	if l := r.latest.Load(); l != nil && time.Now().Before(l.expiresAt) {
		return l.set, nil
	}
	return nil, errNoKeys
}

var errNoKeys = errors.New("JWKS is not available")

// newer returns keys that came after those which lack a token's key. nil: there are none.
func (r *jwksFetcher) newerKeys(x *filter.Exchange, stale *keySet, now time.Time, c *filterCounters) (*keySet, error) {
	l := r.latest.Load()
	if l.set == stale && now.Sub(l.fetchedAt) >= unknownKeyRefetchAge {
		if err := r.waitForFetch(x, r.startFetch(now, c)); errors.Is(err, callout.ErrAborted) {
			return nil, err
		}
		l = r.latest.Load()
	}
	if l.set == stale {
		return nil, nil
	}
	return l.set, nil
}

// wait waits for the end of a fetch, or until the client gives up.
func (r *jwksFetcher) waitForFetch(x *filter.Exchange, done <-chan struct{}) error {
	if done == nil {
		return errNoKeys
	}
	return callout.WaitFor(x, done)
}

// fetch begins a fetch, unless there is one on its way, and returns what is closed at its end. nil: it is too early for another one.
func (r *jwksFetcher) startFetch(now time.Time, c *filterCounters) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.fetchDone == nil && !now.Before(r.nextFetchAllowed) {
		r.fetchDone = make(chan struct{})
		go r.runFetch(c)
	}
	return r.fetchDone
}

func (r *jwksFetcher) runFetch(c *filterCounters) {
	known := r.clusters.Get(r.cluster) != nil // one that comes with the same push may not be there yet
	l, err := r.fetchWithRetries()
	if err == nil {
		if old := r.latest.Load(); old != nil && old.bodyHash == l.bodyHash {
			l.set = old.set // tokens that were verified with it stay so
		}
		r.latest.Store(l)
	}
	if known || !r.asyncFetch {
		r.services.RecordCall("the JWKS endpoint", r.cluster, true, err)
	}
	c.recordFetch(err)
	next := r.refetchDelay
	if err == nil {
		next = time.Until(l.renewAt)
	}
	if r.asyncFetch {
		r.scheduleFetch(next)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil && known {
		r.nextFetchAllowed = time.Now().Add(r.refetchDelay)
	}
	close(r.fetchDone)
	r.fetchDone = nil
}

// try fetches, and tries again as often as the source says.
func (r *jwksFetcher) fetchWithRetries() (l *fetchedJWKS, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), r.timeout)
	defer cancel()
	wait := r.baseBackoff
	for left := r.maxRetries; ; left-- {
		if l, err = r.fetchOnce(ctx); err == nil || left == 0 {
			return l, err
		}
		select {
		case <-time.After(rand.N(wait)):
			wait = min(2*wait, r.maxBackoff)
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (r *jwksFetcher) fetchOnce(ctx context.Context) (*fetchedJWKS, error) {
	q := &message.Head{Method: http.MethodGet, Scheme: r.scheme, Authority: r.authority, Path: r.path}
	head, body, err := rpc.Do(ctx, r.clusters, r.cluster, q, nil)
	if err != nil {
		return nil, err
	}
	if head.Status != http.StatusOK {
		return nil, fmt.Errorf("cluster %q: HTTP status %d", r.cluster, head.Status)
	}
	set, err := parseJWKS(body)
	if err != nil {
		return nil, fmt.Errorf("cluster %q: response is not a valid JWKS: %w", r.cluster, err)
	}
	now := time.Now()
	early := min(max(renewalLeadTime, r.cacheDuration/10), r.cacheDuration/2)
	return &fetchedJWKS{
		set: set, bodyHash: sha256.Sum256(body), fetchedAt: now, renewAt: now.Add(r.cacheDuration - early),
		expiresAt: now.Add(r.cacheDuration),
	}, nil
}
