package authn

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp"
	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

const (
	// renewalInterval is how long istiod lets a proxy cache the keys that it fetches.
	renewalInterval = 5 * time.Minute
	// maxKeyAge is how long istiod keeps keys that it cannot fetch again.
	maxKeyAge = 7 * 24 * time.Hour
	// defaultTimeout is the default of a rule's timeout.
	defaultTimeout = 5 * time.Second
	// The delay after a failed fetch grows from retryDelay to maxRetryDelay.
	retryDelay    = time.Second
	maxRetryDelay = 10 * time.Second
)

// A Client fetches documents from issuers. It must be comparable.
type Client interface {
	// Get returns the body of a successful response. Its errors may quote the URL.
	Get(ctx context.Context, url string) ([]byte, error)
}

// A keyLocation holds the fields of a rule that say where its keys are.
type keyLocation struct{ issuer, jwksURI string }

// firstURL returns the URL of the keys, or else that of the issuer's discovery document.
func (l keyLocation) firstURL() string {
	return cmp.Or(l.jwksURI, strings.TrimSuffix(l.issuer, "/")+"/.well-known/openid-configuration")
}

// An issuer holds the keys from one location.
type issuer struct {
	keys    *jwtverify.RemoteKeys
	fetcher *fetcher
}

// setKeys gives p its keys. As in istiod, jwks takes precedence over jwksUri. It starts
// to fetch keys that none of the previous verifiers has.
func (v *Verifier) setKeys(p Provider, previous []*Verifier) (err error) {
	if v.rules.Keys != nil {
		p.LocalKeys = v.rules.Keys
		return nil
	}
	if p.JWKS != "" {
		if p.LocalKeys, err = jwtverify.ParseJWKS([]byte(p.JWKS)); err != nil {
			return fmt.Errorf("invalid jwks: %w", err)
		}
		return nil
	}
	at := keyLocation{p.Issuer, p.JWKSURI}
	if serverOf(at.firstURL()) == "" {
		// It is not quoted, because a password in a malformed URL cannot be found.
		return errors.New("set jwks, or an http or https URL in jwksUri; without either, the issuer must be such a URL")
	}
	i := v.issuers[at]
	for _, old := range previous {
		i = cmp.Or(i, old.issuers[at])
	}
	isNew := i == nil
	if isNew {
		i = newIssuer(&fetcher{keyLocation: at, client: v.client, log: v.log})
	}
	i.fetcher.timeout.Store(int64(cmp.Or(max(p.Timeout, 0), defaultTimeout)))
	if isNew {
		i.keys.Prefetch()
	}
	v.issuers[at] = i
	p.RemoteKeys = i.keys
	return nil
}

func newIssuer(f *fetcher) *issuer {
	keys := jwtverify.NewRemoteKeys(jwtverify.KeySource{
		Fetch:         f.fetch,
		FailureReason: "the keys are not available from " + serverOf(f.firstURL()),
		RenewAfter:    renewalInterval,
		ExpireAfter:   maxKeyAge,
		RetryDelay:    retryDelay,
		MaxRetryDelay: maxRetryDelay,
		InBackground:  true,
	})
	return &issuer{keys, f}
}

// A fetcher fetches the keys at one location, one call at a time.
type fetcher struct {
	keyLocation
	client     Client
	log        *slog.Logger
	timeout    atomic.Int64          // a time.Duration, which a reload may change
	failure    atomic.Pointer[error] // of the last fetch, or nil
	hasHadKeys bool
}

// fetch returns the keys, and logs the start and the end of an outage.
func (f *fetcher) fetch() (*jwtverify.KeySet, error) {
	keys, err := f.fetchKeys()
	var failure *error
	if err != nil {
		failure = &err
	}
	wasFailing := f.failure.Swap(failure) != nil

	name := slog.String("issuer", redact.URL(f.issuer))
	switch {
	case err != nil && !wasFailing:
		f.log.Warn("cannot fetch an issuer's keys; its tokens are rejected unless their key is already known",
			name, slog.Any("error", err))
	case err == nil && wasFailing:
		f.log.Info("fetched an issuer's keys again", name)
	}

	f.hasHadKeys = f.hasHadKeys || err == nil
	if f.hasHadKeys && errors.Is(err, jwtverify.ErrNoValidKey) {
		// This is no outage. The issuer has withdrawn its keys, and istiod would pass that on.
		// One that has never had any may still be starting, so that is retried soon.
		return &jwtverify.KeySet{}, nil
	}
	return keys, err
}

func (f *fetcher) fetchKeys() (*jwtverify.KeySet, error) {
	// The timeout includes discovery, because it limits how long a request waits.
	ctx, cancel := context.WithTimeout(context.Background(), time.Duration(f.timeout.Load()))
	defer cancel()

	uri := f.jwksURI
	if uri == "" {
		var err error
		if uri, err = f.discover(ctx); err != nil {
			return nil, fmt.Errorf("jwksUri is not set, and OpenID discovery failed: %w", err)
		}
	}
	body, err := f.get(ctx, uri)
	if err != nil {
		return nil, err
	}
	keys, err := jwtverify.ParseJWKS(body)
	if err != nil {
		return nil, fmt.Errorf("%s: the response is not a valid JWKS: %w", serverOf(uri), err)
	}
	return keys, nil
}

// discover returns the URL of the keys from the issuer's discovery document.
func (f *fetcher) discover(ctx context.Context) (string, error) {
	body, err := f.get(ctx, f.firstURL())
	if err != nil {
		return "", err
	}
	var document struct {
		URI string `json:"jwks_uri"`
	}
	if json.Unmarshal(body, &document) != nil || serverOf(document.URI) == "" {
		return "", fmt.Errorf("%s: the response has no valid jwks_uri", serverOf(f.issuer))
	}
	return document.URI, nil
}

// get fetches uri. Its errors name only the server, because any other part of a URL
// may be a credential.
func (f *fetcher) get(ctx context.Context, uri string) ([]byte, error) {
	body, err := f.client.Get(ctx, uri)
	if err != nil {
		if urlErr, ok := errors.AsType[*url.Error](err); ok {
			err = urlErr.Err
		}
		// A redirect or the program's own transport can put a URL into the cause too.
		cause := urlPattern().ReplaceAllStringFunc(err.Error(), func(match string) string {
			return cmp.Or(serverOf(match), redact.Placeholder)
		})
		return nil, fmt.Errorf("%s: %s", serverOf(uri), redact.URL(cause))
	}
	return body, nil
}

var urlPattern = lazyregexp.New(`(?i)https?://[^\s"]*`)

// serverOf returns the scheme and the host of uri, or "" unless it is an http or https URL.
func serverOf(uri string) string {
	u, err := url.Parse(uri)
	if err != nil || u.Host == "" || (u.Scheme != "http" && u.Scheme != "https") {
		return ""
	}
	return u.Scheme + "://" + u.Host
}
