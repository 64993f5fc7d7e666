package jwtauthn

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// A jwksServer is an HTTP server that returns the same JWKS until the test sets
// another body.
type jwksServer struct {
	*httptest.Server
	body             atomic.Pointer[string] // an empty body causes status 503
	requestCount     atomic.Int32
	requireUserAgent atomic.Bool
	unblockResponses atomic.Pointer[chan struct{}] // if set, responses wait until it is closed
}

func (s *jwksServer) setBody(body string) { s.body.Store(&body) }

func (s *jwksServer) blockResponses() {
	c := make(chan struct{})
	s.unblockResponses.Store(&c)
}

func (s *jwksServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.requestCount.Add(1)
	if held := s.unblockResponses.Load(); held != nil {
		select {
		case <-*held:
		case <-r.Context().Done():
			return
		}
	}
	if s.requireUserAgent.Load() && r.UserAgent() == "" {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	if r.URL.RequestURI() != "/keys?a=1" || r.Host != "keys.example" {
		http.NotFound(w, r)
		return
	}
	if body := *s.body.Load(); body != "" {
		_, _ = w.Write([]byte(body))
		return
	}
	w.WriteHeader(http.StatusServiceUnavailable)
}

// newJWKSServer starts a server that returns body. It also returns a cluster
// manager whose cluster "keys" points to the server.
func newJWKSServer(t *testing.T, body string) (*jwksServer, *cluster.Manager) {
	s := &jwksServer{}
	s.setBody(body)
	s.Server = httptest.NewServer(s)
	t.Cleanup(s.Close)
	m := cluster.NewManager(cluster.Options{})
	t.Cleanup(m.Close)
	at := s.Listener.Addr().String()
	const many = 1 << 30
	m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"keys": {
		Name: "keys",
		CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many,
			MaxPending:     many,
			MaxRequests:    many,
			MaxRetries:     many,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key:         at,
				DisplayName: at,
				Address:     netip.MustParseAddrPort(at),
				Weight:      1,
				Hops:        []compiled.Hop{{Dial: at}},
			},
		},
	}}})
	return s, m
}

func remoteProviderJSON(fields string) string {
	return `{"issuer":"me","remote_jwks":{"http_uri":{"uri":"http://keys.example/keys?a=1","cluster":"keys","timeout":"5s"}` + fields + `}}`
}

// getJWKSFetcherFromFilter returns the JWKS fetcher of the filter's only
// provider.
func getJWKSFetcherFromFilter(f filter.HTTPFilter) *jwksFetcher {
	return f.(*httpFilter).soleJWTProvider.jwksFetcher
}

// TestConcurrentRequestsShareFetch verifies that concurrent requests wait for a
// single fetch, and that a push does not cause another fetch.
func TestConcurrentRequestsShareFetch(t *testing.T) {
	s, clusters := newJWKSServer(t, sharedTestIssuer().jwksJSON(t, "RS256"))
	s.blockResponses()
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t, remoteProviderJSON(""), "")
	token := bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`))
	var wg sync.WaitGroup
	for range 50 {
		wg.Go(func() {
			if got := runFilter(f, New("GET", "/", token)); got != "" {
				t.Errorf("reply to a valid token = %q, want none", got)
			}
		})
	}
	testutil.WaitFor(t, "the fetch to start", func() bool { return s.requestCount.Load() > 0 })
	close(*s.unblockResponses.Load())
	wg.Wait()
	pushed := w.buildFilter(t, remoteProviderJSON(""), `,"strip_failure_response":true`)
	if got := runFilter(pushed, New("GET", "/", token)); got != "" || s.requestCount.Load() != 1 {
		t.Errorf("reply = %q after %d fetches, want none after 1", got, s.requestCount.Load())
	}
}

// TestUnknownKeyTriggersRefetch verifies that a token with an unknown key
// causes one new fetch, unless the keys were fetched recently.
func TestUnknownKeyTriggersRefetch(t *testing.T) {
	s, clusters := newJWKSServer(t, sharedTestIssuer().jwksJSON(t, "RS256"))
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t, remoteProviderJSON(""), "")
	rotated := bearerHeader(w.sign(t, "ES256", `{"iss":"me"}`))
	for range 3 {
		got := runFilter(f, New("GET", "/", rotated))
		if got != "401 "+statusUnknownKey.String() || s.requestCount.Load() != 1 {
			t.Fatalf("reply = %q after %d fetches, want 401 %v after 1", got, s.requestCount.Load(), statusUnknownKey)
		}
	}
	s.setBody(w.jwksJSON(t, "RS256", "ES256"))
	getJWKSFetcherFromFilter(f).latestJWKS.Load().fetchedAt = time.Now().Add(-minJWKSAgeForRefetch)
	if got := runFilter(f, New("GET", "/", rotated)); got != "" || s.requestCount.Load() != 2 {
		t.Errorf("reply after the rotation = %q after %d fetches, want none after 2", got, s.requestCount.Load())
	}
}

// TestRemovedKeyInvalidatesCachedToken verifies that a token is rejected after
// its signing key is removed from the JWKS, even if the token is cached.
func TestRemovedKeyInvalidatesCachedToken(t *testing.T) {
	s, clusters := newJWKSServer(t, sharedTestIssuer().jwksJSON(t, "RS256", "ES256"))
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t, remoteProviderJSON(""), "")
	token := bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`))
	if got := runFilter(f, New("GET", "/", token)); got != "" {
		t.Fatalf("reply to a valid token = %q, want none", got)
	}
	s.setBody(w.jwksJSON(t, "ES256"))
	getJWKSFetcherFromFilter(f).latestJWKS.Load().expiresAt = time.Now()
	if got := runFilter(f, New("GET", "/", token)); got != "401 "+statusUnknownKey.String() {
		t.Errorf("reply after the key's removal = %q, want 401 %v", got, statusUnknownKey)
	}
}

// TestTokensAreRejectedWithoutKeys verifies that all tokens are rejected while
// no valid keys are available. Requests that need no token still pass.
func TestTokensAreRejectedWithoutKeys(t *testing.T) {
	w0 := sharedTestIssuer()
	for _, body := range []string{"", "{", `{"keys":[]}`, "<html>", strings.Repeat("[", 10_000)} {
		s, clusters := newJWKSServer(t, body)
		w := newJWTFilterFixture(clusters)
		f := w.buildFilter(t, remoteProviderJSON(""),
			`,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)
		getJWKSFetcherFromFilter(f).refetchDelay = time.Hour // no refetch until the test allows it
		token := bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`))
		for range 3 {
			if got := runFilter(f, New("GET", "/", token)); got != "401 Jwks remote fetch is failed" {
				t.Errorf(`JWKS %.10q: reply = %q, want "401 Jwks remote fetch is failed"`, body, got)
			}
		}
		if got := runFilter(f, New("GET", "/")); got != "" || s.requestCount.Load() != 1 {
			t.Errorf("JWKS %.10q: reply without a token = %q after %d fetches, want none after 1",
				body, got, s.requestCount.Load())
		}
		s.setBody(w0.jwksJSON(t, "RS256"))
		getJWKSFetcherFromFilter(f).earliestNextFetch = time.Now()
		if got := runFilter(f, New("GET", "/", token)); got != "" {
			t.Errorf("JWKS %.10q: reply after the recovery = %q, want none", body, got)
		}
	}
}

// TestKeyRenewalAndExpiry verifies that requests keep using keys while those
// are being renewed, and that the keys expire if renewal keeps failing.
func TestKeyRenewalAndExpiry(t *testing.T) {
	s, clusters := newJWKSServer(t, sharedTestIssuer().jwksJSON(t, "RS256"))
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t, remoteProviderJSON(""), "")
	token := bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`))
	send := func() string { return runFilter(f, New("GET", "/", token)) }
	if got := send(); got != "" {
		t.Fatalf("reply to a valid token = %q, want none", got)
	}
	r := getJWKSFetcherFromFilter(f)
	r.latestJWKS.Load().renewAt = time.Now()
	old := r.latestJWKS.Load()
	if got := send(); got != "" {
		t.Errorf("reply during the renewal = %q, want none", got)
	}
	testutil.WaitFor(t, "the renewed keys", func() bool { return r.latestJWKS.Load() != old })
	if r.latestJWKS.Load().keys != old.keys {
		t.Error("an identical JWKS replaced the keys, want them reused")
	}
	s.setBody("")
	r.latestJWKS.Load().expiresAt = time.Now()
	if got := send(); got != "401 Jwks remote fetch is failed" {
		t.Errorf(`reply with expired keys = %q, want "401 Jwks remote fetch is failed"`, got)
	}
}

// TestSlowJWKSFetchTimesOut verifies that a fetch obeys its timeout and retry
// count, and that a request stops waiting when its client disconnects.
func TestSlowJWKSFetchTimesOut(t *testing.T) {
	s, clusters := newJWKSServer(t, "")
	w := newJWTFilterFixture(clusters)
	token := bearerHeader(w.sign(t, "RS256", `{"iss":"me"}`))
	f := w.buildFilter(t,
		remoteProviderJSON(`,"retry_policy":{"num_retries":3,"retry_back_off":{"base_interval":"0.001s"}}`), "")
	runFilter(f, New("GET", "/", token))
	if s.requestCount.Load() != 4 {
		t.Errorf("the fetcher made %d attempts, want 4", s.requestCount.Load())
	}
	s.blockResponses()
	f = w.buildFilter(t, strings.Replace(remoteProviderJSON(""), `"5s"`, `"0.05s"`, 1), "")
	if got := runFilter(f, New("GET", "/", token)); got != "401 Jwks remote fetch is failed" {
		t.Errorf(`reply = %q, want "401 Jwks remote fetch is failed"`, got)
	}
	f = w.buildFilter(t, remoteProviderJSON(`,"cache_duration":"60s"`), "")
	x := New("GET", "/", token)
	GetFakeCallbacks(x).ClientAbortSignal = make(chan struct{})
	close(GetFakeCallbacks(x).ClientAbortSignal)
	if a := f.Request(x); a != filter.Abandon {
		t.Errorf("Request() after the client disconnected = %v, want Abandon", a)
	}
}

// TestAsyncFetchLoadsKeysBeforeRequests verifies that async_fetch fetches the
// keys before any request needs them.
func TestAsyncFetchLoadsKeysBeforeRequests(t *testing.T) {
	s, clusters := newJWKSServer(t, sharedTestIssuer().jwksJSON(t, "RS256"))
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t,
		remoteProviderJSON(`,"async_fetch":{"failed_refetch_duration":"0.001s"},"cache_duration":"0.01s"`), "")
	testutil.WaitFor(t, "three fetches", func() bool { return s.requestCount.Load() >= 3 })
	if getJWKSFetcherFromFilter(f).latestJWKS.Load() == nil {
		t.Error("the fetcher has no keys before the first request, want them loaded")
	}
}

// TestTokenCacheSizeLimit verifies that the token cache stays within
// maxTokenCacheBytes and keeps the tokens that are in use.
func TestTokenCacheSizeLimit(t *testing.T) {
	var c tokenCache
	const size = 10_000
	for i := range 5 * maxTokenCacheBytes / size {
		c.put(1, &verifiedToken{rawToken: fmt.Sprint(i), sizeBytes: size})
		if c.get(1, "0") == nil {
			t.Fatalf("a token in use was evicted after %d others, want it kept", i)
		}
	}
	if n := (len(c.currentGeneration) + len(c.previousGeneration)) * size; n > maxTokenCacheBytes {
		t.Errorf("the cache holds %d bytes, want at most %v", n, maxTokenCacheBytes)
	}
	if c.get(1, "1") != nil {
		t.Error("an unused token is still cached, want it evicted")
	}
}

func TestUnsupportedKeysAreSkipped(t *testing.T) {
	var set struct{ Keys []map[string]any }
	testutil.NoError(t, json.Unmarshal([]byte(sharedTestIssuer().jwksJSON(t, "RS256", "ES256")), &set))
	set.Keys = append(set.Keys, map[string]any{"kty": "AKP"},
		map[string]any{"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"},
		map[string]any{"kty": "RSA", "alg": "ES256", "n": "AQAB", "e": "AQAB"})
	set.Keys[0]["x5c"] = []string{"a certificate that is out of date"}
	delete(set.Keys[1], "crv")
	text, _ := json.Marshal(map[string]any{"keys": set.Keys})
	if k, err := parseJWKS(text); err != nil || len(k.keys) != 2 {
		t.Errorf("parseJWKS() = %v, %v, want two keys", k, err)
	}
}
