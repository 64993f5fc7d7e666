package jwtauthn

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster/rpc"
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

// A jwksFetcher fetches the keys of one jwksSource through its cluster.
type jwksFetcher struct {
	jwksSource
	clusters *cluster.Manager
	outages  *callout.OutageTracker
}

func (f *jwksFetcher) keySource() jwtverify.KeySource {
	leadTime := min(max(jwksRenewalLeadTime, f.cacheDuration/10), f.cacheDuration/2)
	url := f.scheme + "://" + f.authority + redact.Path(f.path)
	return jwtverify.KeySource{
		Fetch:         f.fetch,
		FailureReason: "the waypoint could not fetch the JWKS from " + url,
		RenewAfter:    f.cacheDuration - leadTime,
		ExpireAfter:   f.cacheDuration,
		RetryDelay:    f.refetchDelay,
		MaxRetryDelay: f.refetchDelay,
		InBackground:  f.asyncFetch,
	}
}

// fetch fetches the keys, and reports the state of their endpoint.
func (f *jwksFetcher) fetch() (*jwtverify.KeySet, error) {
	// A cluster from the same push may not exist yet.
	known := f.clusters.Get(f.cluster) != nil
	keys, err := f.fetchWithRetries()
	if known || !f.asyncFetch {
		f.outages.RecordCall("the JWKS endpoint", f.cluster, true, err)
	}
	if err != nil && !known {
		return nil, jwtverify.ErrNotSent
	}
	return keys, err
}

// fetchWithRetries fetches the keys and retries failures up to f.maxRetries
// times with jittered exponential backoff. f.timeout limits all attempts
// together.
func (f *jwksFetcher) fetchWithRetries() (keys *jwtverify.KeySet, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), f.timeout)
	defer cancel()
	wait := f.baseBackoff
	for left := f.maxRetries; ; left-- {
		if keys, err = f.fetchOnce(ctx); err == nil || left == 0 {
			return keys, err
		}
		select {
		case <-time.After(rand.N(wait)):
			wait = min(2*wait, f.maxBackoff)
		case <-ctx.Done():
			return nil, err
		}
	}
}

func (f *jwksFetcher) fetchOnce(ctx context.Context) (*jwtverify.KeySet, error) {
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
	set, err := jwtverify.ParseJWKS(body)
	if err != nil {
		return nil, fmt.Errorf("cluster %q: response is not a valid JWKS: %w", f.cluster, err)
	}
	return set, nil
}
