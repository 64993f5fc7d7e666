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
	defaultLife = 10 * time.Minute
	// renewal is how long before their end keys are fetched anew, or a tenth of their life, if that is longer: meanwhile requests go on
	// with those that are there.
	renewal = 5 * time.Second
	// defaultTimeout bounds a fetch without http_uri.timeout: what istiod sets.
	defaultTimeout = 5 * time.Second
	// defaultPause is how long nobody asks again after a fetch that failed: Envoy's default for async_fetch. Without async_fetch
	// each of its requests would ask.
	defaultPause = time.Second
	// unknownKeyPause is how old keys must be before a token that names another one has them fetched. Anybody can make such tokens.
	unknownKeyPause = 10 * time.Second
)

// source is a remote_jwks: where keys are, and how they are fetched.
type source struct {
	cluster, scheme, authority, path string
	timeout, life, pause             time.Duration
	background                       bool // async_fetch: keys are there before somebody asks
	retries                          uint32
	firstWait, longestWait           time.Duration // between retries
}

func newSource(c *jwtv3.RemoteJwks) (s source, err error) {
	at, err := url.Parse(c.GetHttpUri().GetUri())
	if err != nil || at.Host == "" || at.Scheme != "http" && at.Scheme != "https" {
		return s, fmt.Errorf("http_uri.uri: %q is not a valid server URL", c.GetHttpUri().GetUri())
	}
	s = source{
		cluster: c.GetHttpUri().GetCluster(), scheme: at.Scheme, authority: at.Host, path: at.RequestURI(),
		timeout: c.GetHttpUri().GetTimeout().AsDuration(), life: xdsvalue.Duration(c.GetCacheDuration(), defaultLife),
		background: c.GetAsyncFetch() != nil, pause: max(xdsvalue.Duration(c.GetAsyncFetch().GetFailedRefetchDuration(), defaultPause), time.Millisecond),
	}
	if s.timeout <= 0 {
		s.timeout = defaultTimeout
	}
	if r := c.GetRetryPolicy(); r != nil { // with Envoy's defaults
		s.retries = xdsvalue.Or(r.GetNumRetries(), 1)
		s.firstWait = max(xdsvalue.Duration(r.GetRetryBackOff().GetBaseInterval(), time.Second), time.Millisecond)
		s.longestWait = max(xdsvalue.Duration(r.GetRetryBackOff().GetMaxInterval(), 10*s.firstWait), s.firstWait)
	}
	return s, nil
}

// remote has the keys of a source. All filters with that source share it, so that a push does not lose them.
type remote struct {
	source
	clusters *cluster.Manager
	services *callout.Services
	latest   atomic.Pointer[fetched]

	mu     sync.Mutex
	flight chan struct{} // closed when the fetch that is on its way ends; nil: there is none
	again  time.Time     // when the next one may begin
}

// fetched is what a fetch has brought.
type fetched struct {
	set                *keySet
	hash               [sha256.Size]byte
	at, renew, expires time.Time
}

// keys returns the keys that are good now, and waits for them if there are none. An error is consult.ErrGone, or means that there are none.
func (r *remote) keys(x *filter.Exchange, now time.Time, c *counts) (*keySet, error) {
	if l := r.latest.Load(); l != nil && now.Before(l.expires) {
		if now.After(l.renew) {
			r.fetch(now, c)
		}
		return l.set, nil
	}
	if err := r.wait(x, r.fetch(now, c)); err != nil {
		return nil, err
	}
	if l := r.latest.Load(); l != nil && time.Now().Before(l.expires) {
		return l.set, nil
	}
	return nil, errNoKeys
}

var errNoKeys = errors.New("JWKS is not available")

// newer returns keys that came after those which lack a token's key. nil: there are none.
func (r *remote) newer(x *filter.Exchange, than *keySet, now time.Time, c *counts) (*keySet, error) {
	l := r.latest.Load()
	if l.set == than && now.Sub(l.at) >= unknownKeyPause {
		if err := r.wait(x, r.fetch(now, c)); errors.Is(err, callout.ErrGone) {
			return nil, err
		}
		l = r.latest.Load()
	}
	if l.set == than {
		return nil, nil
	}
	return l.set, nil
}

// wait waits for the end of a fetch, or until the client gives up.
func (r *remote) wait(x *filter.Exchange, flight <-chan struct{}) error {
	if flight == nil {
		return errNoKeys
	}
	return callout.Await(x, flight)
}

// fetch begins a fetch, unless there is one on its way, and returns what is closed at its end. nil: it is too early for another one.
func (r *remote) fetch(now time.Time, c *counts) <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.flight == nil && !now.Before(r.again) {
		r.flight = make(chan struct{})
		go r.run(c)
	}
	return r.flight
}

func (r *remote) run(c *counts) {
	known := r.clusters.Get(r.cluster) != nil // one that comes with the same push may not be there yet
	l, err := r.try()
	if err == nil {
		if old := r.latest.Load(); old != nil && old.hash == l.hash {
			l.set = old.set // tokens that were verified with it stay so
		}
		r.latest.Store(l)
	}
	if known || !r.background {
		r.services.Note("the JWKS endpoint", r.cluster, true, err)
	}
	c.fetched(err)
	next := r.pause
	if err == nil {
		next = time.Until(l.renew)
	}
	if r.background {
		r.later(next)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if err != nil && known {
		r.again = time.Now().Add(r.pause)
	}
	close(r.flight)
	r.flight = nil
}

// try fetches, and tries again as often as the source says.
func (r *remote) try() (l *fetched, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), r.timeout)
	defer cancel()
	wait := r.firstWait
	for left := r.retries; ; left-- {
		if l, err = r.ask(ctx); err == nil || left == 0 {
			return l, err
		}
		select {
		case <-time.After(rand.N(wait)):
			wait = min(2*wait, r.longestWait)
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (r *remote) ask(ctx context.Context) (*fetched, error) {
	q := &message.Head{Method: http.MethodGet, Scheme: r.scheme, Authority: r.authority, Path: r.path}
	head, body, err := rpc.Do(ctx, r.clusters, r.cluster, q, nil)
	if err != nil {
		return nil, err
	}
	if head.Status != http.StatusOK {
		return nil, fmt.Errorf("cluster %q: HTTP status %d", r.cluster, head.Status)
	}
	set, err := parseKeys(body)
	if err != nil {
		return nil, fmt.Errorf("cluster %q: response is not a valid JWKS: %w", r.cluster, err)
	}
	now := time.Now()
	early := min(max(renewal, r.life/10), r.life/2)
	return &fetched{set: set, hash: sha256.Sum256(body), at: now, renew: now.Add(r.life - early), expires: now.Add(r.life)}, nil
}
