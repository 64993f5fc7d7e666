package jwtauthn

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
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

// TestConcurrentRequestsShareFetch verifies that concurrent requests wait for a
// single fetch, and that a push does not cause another fetch.
func TestConcurrentRequestsShareFetch(t *testing.T) {
	s, clusters := newJWKSServer(t, testissuer.Shared().JWKS(t, "RS256"))
	s.blockResponses()
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t, remoteProviderJSON(""), "")
	token := bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`))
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

// TestSlowJWKSFetchTimesOut verifies that a fetch obeys its timeout and retry
// count, and that a request stops waiting when its client disconnects.
func TestSlowJWKSFetchTimesOut(t *testing.T) {
	s, clusters := newJWKSServer(t, "")
	w := newJWTFilterFixture(clusters)
	token := bearerHeader(w.Sign(t, "RS256", `{"iss":"me"}`))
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
	s, clusters := newJWKSServer(t, testissuer.Shared().JWKS(t, "RS256"))
	w := newJWTFilterFixture(clusters)
	f := w.buildFilter(t,
		remoteProviderJSON(`,"async_fetch":{"failed_refetch_duration":"0.001s"},"cache_duration":"0.01s"`), "")
	testutil.WaitFor(t, "three fetches", func() bool { return s.requestCount.Load() >= 3 })
	runtime.KeepAlive(f)
}
