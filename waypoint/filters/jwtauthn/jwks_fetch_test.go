package jwtauthn

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/status/problems"
)

// A jwksFetchSimulation is a test environment with an in-memory JWKS endpoint,
// running in simulated time.
type jwksFetchSimulation struct {
	*jwtFilterFixture
	clusters   *cluster.Manager
	outages    callout.OutageTracker
	startTime  time.Time
	authHeader string // header with a token valid for the initial keys

	mu             sync.Mutex
	responseStatus int // 0 means that the server never responds
	responseBody   string
	fetchTimes     []time.Duration // relative to startTime
}

// runFetchSimulation runs test with a new jwksFetchSimulation in simulated
// time.
func runFetchSimulation(t *testing.T, test func(*testing.T, *jwksFetchSimulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &jwksFetchSimulation{
			jwtFilterFixture: &jwtFilterFixture{Issuer: testissuer.Shared(), stats: metrics.NewStats()},
			startTime:        time.Now(),
		}
		s.clusters = cluster.NewManager(cluster.Options{Dialer: s})
		defer s.clusters.Close()
		s.ConfigCompiler = NewHTTPCompiler(deps.Deps{
			Stats:    s.stats,
			Clusters: s.clusters,
			Outages:  &s.outages,
		})
		s.authHeader = bearerHeader(s.Sign(t, "HS256", `{"iss":"me"}`))
		s.setResponse(http.StatusOK, s.JWKS(t, "HS256"))
		s.configureJWKSCluster("keys")
		test(t, s)
	})
}

// configureJWKSCluster configures a cluster with the given name for the JWKS
// endpoint. The cluster's address is never really dialed.
func (s *jwksFetchSimulation) configureJWKSCluster(name string) {
	const at, many = "127.0.0.1:1", 1 << 30
	s.clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{name: {
		Name: name,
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
}

func (s *jwksFetchSimulation) setResponse(status int, body string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.responseStatus = status
	s.responseBody = body
}

// DialContext returns an in-memory connection on which the JWKS endpoint serves
// one request.
func (s *jwksFetchSimulation) DialContext(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		defer func() { _ = server.Close() }()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err != nil {
			return
		}
		s.mu.Lock()
		s.fetchTimes = append(s.fetchTimes, time.Since(s.startTime))
		status, body := s.responseStatus, s.responseBody
		s.mu.Unlock()
		if status != 0 {
			_, _ = fmt.Fprintf(server, "HTTP/1.1 %d \r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s", status,
				len(body), body)
		}
		_, _ = io.Copy(io.Discard, server)
	}()
	return client, nil
}

// advanceTo advances the simulated clock to d after the start, and waits until
// all work that is due has finished.
func (s *jwksFetchSimulation) advanceTo(d time.Duration) {
	time.Sleep(time.Until(s.startTime.Add(d)))
	synctest.Wait()
}

// observedFetchTimes returns the times at which the JWKS endpoint has received
// requests.
func (s *jwksFetchSimulation) observedFetchTimes() []time.Duration {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.fetchTimes)
}

func (s *jwksFetchSimulation) checkFetchTimes(t *testing.T, want string) {
	t.Helper()
	if got := fmt.Sprint(s.observedFetchTimes()); got != want {
		t.Errorf("fetched at %s, want %s", got, want)
	}
}

func checkFilterOutcome(t *testing.T, f filter.HTTPFilter, header, want string) {
	t.Helper()
	if got := runFilter(f, New("GET", "/", header)); got != want {
		t.Errorf("reply = %q, want %q", got, want)
	}
}

const fetchFailedReply = "401 Jwks remote fetch is failed"

// TestKeysAreRenewedBeforeExpiry verifies how long before expiry the filter
// fetches a cached JWKS again. The margin is a tenth of cache_duration or five
// seconds, whichever is longer. It is at most half of cache_duration.
func TestKeysAreRenewedBeforeExpiry(t *testing.T) {
	for fields, renewed := range map[string]time.Duration{
		``:                         9 * time.Minute,
		`,"cache_duration":"100s"`: 90 * time.Second,
		`,"cache_duration":"20s"`:  15 * time.Second,
		`,"cache_duration":"6s"`:   3 * time.Second,
	} {
		runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
			f := s.buildFilter(t, remoteProviderJSON(fields), "")
			for _, d := range []time.Duration{
				0, renewed - time.Millisecond, renewed + time.Millisecond, renewed + time.Second,
			} {
				s.advanceTo(d)
				checkFilterOutcome(t, f, s.authHeader, "")
			}
			s.checkFetchTimes(t, fmt.Sprint([]time.Duration{0, renewed + time.Millisecond}))
			checkCounters(t, s.stats, "allowed 4, jwks_fetch_success 2, jwt_cache_hit 3, jwt_cache_miss 1")
		})
		runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
			f := s.buildFilter(t, remoteProviderJSON(fields+`,"async_fetch":{}`), "")
			s.advanceTo(2 * renewed)
			s.checkFetchTimes(t, fmt.Sprint([]time.Duration{0, renewed, 2 * renewed}))
			runtime.KeepAlive(f)
		})
	}
}

// TestRequestsWaitForJWKSOnlyAfterCacheExpires verifies that requests do not
// wait for a renewal, and wait at most five seconds once the keys have expired.
func TestRequestsWaitForJWKSOnlyAfterCacheExpires(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		f := s.buildFilter(t, strings.Replace(remoteProviderJSON(`,"cache_duration":"100s"`), `"5s"`, `"0s"`, 1), "")
		checkFilterOutcome(t, f, s.authHeader, "")
		s.setResponse(0, "")
		for _, step := range []struct {
			at, until time.Duration
			want      string
		}{{91 * time.Second, 91 * time.Second, ""}, {100 * time.Second, 105 * time.Second, fetchFailedReply}} {
			s.advanceTo(step.at)
			checkFilterOutcome(t, f, s.authHeader, step.want)
			if got := time.Since(s.startTime); got != step.until {
				t.Errorf("a request at %v finished at %v, want %v", step.at, got, step.until)
			}
		}
	})
}

// TestFailedJWKSFetchDelaysNextFetch verifies that no fetch starts for one
// second after a failed fetch, and that the failure is listed as a problem
// until the endpoint recovers.
func TestFailedJWKSFetchDelaysNextFetch(t *testing.T) {
	for status, want := range map[int]string{
		http.StatusNotFound: "HTTP status 404",
		http.StatusOK:       "response is not a valid JWKS: not a JSON object", 0: "deadline",
	} {
		runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
			f := s.buildFilter(t, remoteProviderJSON(""), "")
			s.setResponse(status, "sorry")
			x := New("GET", "/", s.authHeader)
			f.Request(x)
			if r := x.TakeReply(); r.Cause != failures.TokenKeysMissing ||
				r.Reason != `the waypoint could not fetch the JWKS from http://keys.example/keys; issuer "me"` {
				t.Errorf("cause, reason = %v, %s, want TokenKeysMissing because the waypoint could not fetch the JWKS",
					r.Cause, r.Reason)
			}
			p := s.outages.Problems()
			if len(p) != 1 {
				t.Fatalf("Problems() = %+v, want one that contains %q", p, want)
			}
			if p[0].TrafficImpact != problems.ServesNone {
				t.Errorf("TrafficImpact = %v, want %v", p[0].TrafficImpact, problems.ServesNone)
			}
			if !strings.Contains(p[0].Error, want) {
				t.Errorf("problem's error = %q, want it to contain %q", p[0].Error, want)
			}
			failed := time.Since(s.startTime)
			s.setResponse(http.StatusOK, s.JWKS(t, "HS256"))
			s.advanceTo(failed + time.Second - time.Millisecond)
			checkFilterOutcome(t, f, s.authHeader, fetchFailedReply)
			s.advanceTo(failed + time.Second)
			checkFilterOutcome(t, f, s.authHeader, "")
			if p := s.outages.Problems(); len(p) != 0 {
				t.Errorf("Problems() after the recovery = %+v, want none", p)
			}
			checkCounters(t, s.stats,
				"allowed 1, denied 2, jwks_fetch_success 1, jwks_fetch_failed 1, jwt_cache_miss 3")
		})
	}
}

// TestShortLivedKeysRefetchWithoutDelay verifies that a JWKS with a
// cache_duration of 0.1 s is fetched again as soon as it expires. The minimum
// wait between two fetches must apply only after a failed fetch.
func TestShortLivedKeysRefetchWithoutDelay(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		f := s.buildFilter(t, remoteProviderJSON(`,"cache_duration":"0.1s"`), "")
		checkFilterOutcome(t, f, s.authHeader, "")
		s.advanceTo(100 * time.Millisecond)
		checkFilterOutcome(t, f, s.authHeader, "")
		s.checkFetchTimes(t, "[0s 100ms]")
	})
}

// TestFailedAsyncFetchIsRepeated verifies that a failed background fetch is
// repeated after failed_refetch_duration. Such fetches are not counted, because
// no request triggered them.
func TestFailedAsyncFetchIsRepeated(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		s.setResponse(http.StatusNotFound, "")
		f := s.buildFilter(t, remoteProviderJSON(`,"async_fetch":{"failed_refetch_duration":"3s"}`), "")
		s.advanceTo(7 * time.Second)
		s.checkFetchTimes(t, "[0s 3s 6s]")
		if p := s.outages.Problems(); len(p) != 1 {
			t.Errorf("Problems() = %+v, want one", p)
		}
		checkCounters(t, s.stats, "")
		runtime.KeepAlive(f)
	})
}

// TestJWKSClusterArrivesAfterFilter tests a filter that is configured shortly
// before the cluster of its JWKS endpoint. The missing cluster must be reported
// as an outage only if a request triggered the fetch, and not if async_fetch
// did. Once the cluster exists, the next fetch must start without delay.
func TestJWKSClusterArrivesAfterFilter(t *testing.T) {
	for fields, want := range map[string]int{``: 1, `,"async_fetch":{}`: 0} {
		runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
			f := s.buildFilter(t,
				strings.Replace(remoteProviderJSON(fields), `"cluster":"keys"`, `"cluster":"later"`, 1), "")
			s.advanceTo(0)
			checkFilterOutcome(t, f, s.authHeader, fetchFailedReply)
			if p := s.outages.Problems(); len(p) != want {
				t.Errorf("%s: Problems() = %+v, want %v", fields, p, want)
			}
			s.configureJWKSCluster("later")
			checkFilterOutcome(t, f, s.authHeader, "")
		})
	}
}

// TestFetchRetryBackoff verifies that the maximum delay between retries doubles
// up to max_interval, and that retries stop on success or at the timeout.
func TestFetchRetryBackoff(t *testing.T) {
	const policy = `,"retry_policy":{"num_retries":100,"retry_back_off":{"base_interval":"0.001s","max_interval":"0.032s"}}`
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		checkFilterOutcome(t, s.buildFilter(t, remoteProviderJSON(policy), ""), s.authHeader, "")
		s.checkFetchTimes(t, "[0s]")
	})
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		s.setResponse(http.StatusNotFound, "")
		checkFilterOutcome(t, s.buildFilter(t, remoteProviderJSON(policy), ""), s.authHeader, fetchFailedReply)
		times := s.observedFetchTimes()
		limit, longest := time.Millisecond, time.Duration(0)
		for i := 1; i < len(times); i++ {
			wait := times[i] - times[i-1]
			if wait > limit {
				t.Errorf("wait %d = %v, want at most %v", i, wait, limit)
			}
			limit = min(2*limit, 32*time.Millisecond)
			longest = max(longest, wait)
		}
		if len(times) != 101 || longest <= 2*time.Millisecond {
			t.Errorf("got %d attempts, at most %v apart, want 101 with a growing backoff", len(times), longest)
		}
	})
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		s.setResponse(http.StatusNotFound, "")
		checkFilterOutcome(t,
			s.buildFilter(t, remoteProviderJSON(`,"retry_policy":{"num_retries":1000}`), ""), s.authHeader,
			fetchFailedReply)
		if took := time.Since(s.startTime); took != 5*time.Second {
			t.Errorf("the retries took %v, want 5s", took)
		}
	})
}

// TestUnknownKeyRefetchIsRateLimited verifies that keys are fetched early only
// for a token with an unknown key, and only if they are at least ten seconds
// old.
func TestUnknownKeyRefetchIsRateLimited(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		f, unknown := s.buildFilter(t, remoteProviderJSON(""), ""), "401 "+jwtverify.StatusUnknownKey.String()
		rotated := bearerHeader(s.Sign(t, "HS384", `{"iss":"me"}`))
		checkFilterOutcome(t, f, s.authHeader, "")
		s.advanceTo(10*time.Second - time.Millisecond)
		checkFilterOutcome(t, f, rotated, unknown)
		s.advanceTo(10 * time.Second)
		checkFilterOutcome(t, f, rotated, unknown)

		s.advanceTo(20 * time.Second)
		checkFilterOutcome(t, f, bearerHeader(s.Sign(t, "HS256", `{"iss":"me"}`, "crit", "x")),
			"401 "+jwtverify.StatusVerificationFailed.String())
		s.advanceTo(30 * time.Second)
		s.setResponse(http.StatusNotFound, "")
		checkFilterOutcome(t, f, rotated, unknown) // the existing keys stay valid

		s.advanceTo(40 * time.Second)
		s.setResponse(http.StatusOK, s.JWKS(t, "HS256", "HS384"))
		checkFilterOutcome(t, f, rotated, "")
		// The token is verified again with the new keys, and is then cached
		// again.
		for range 2 {
			checkFilterOutcome(t, f, s.authHeader, "")
		}

		s.advanceTo(50 * time.Second)
		s.setResponse(http.StatusOK, s.JWKS(t, "HS256", "HS512"))
		forged := testissuer.Issuer{"HS512": make([]byte, 64)}.Sign(t, "HS512", `{"iss":"me"}`)
		// Naming a new key is not enough.
		checkFilterOutcome(t, f, bearerHeader(forged), "401 "+jwtverify.StatusVerificationFailed.String())
		s.checkFetchTimes(t, "[0s 10s 30s 40s 50s]")
	})
}

// TestClientDisconnectDuringFetch verifies that a client that disconnects
// during a JWKS fetch gets no response, and that its remaining tokens are not
// checked.
func TestClientDisconnectDuringFetch(t *testing.T) {
	for _, requires := range []string{
		`{"provider_name":"p"}`, `{"allow_missing_or_failed":{}}`,
		`{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"p"},{"allow_missing_or_failed":{}}]}}`,
	} {
		for _, haveOlder := range []bool{false, true} {
			runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
				f := s.buildFilter(t, remoteProviderJSON(""),
					`,"rules":[{"match":{"prefix":"/"},"requires":`+requires+`}]`)
				want := "jwt_cache_miss 1"
				if haveOlder {
					checkFilterOutcome(t, f, s.authHeader, "")
					want = "allowed 1, jwks_fetch_success 1, jwt_cache_miss 2"
				}
				s.advanceTo(time.Minute)
				s.setResponse(0, "")
				token := s.Sign(t, "HS384", `{"iss":"me"}`)
				x := New("GET", "/?access_token="+token, bearerHeader(token))
				leaves := make(chan struct{})
				GetFakeCallbacks(x).ClientAbortSignal = leaves
				time.AfterFunc(time.Second, func() { close(leaves) })
				if a := f.Request(x); a != filter.Abandon {
					t.Errorf("%s: Request() = %v, want Abandon", requires, a)
				}
				checkCounters(t, s.stats, want)
				s.advanceTo(2 * time.Minute) // the fetch continues until its timeout
			})
		}
	}
}

// TestRemovedKeyInvalidatesCachedToken verifies that a token is rejected after
// its signing key is removed from the JWKS, even if the token is cached.
func TestRemovedKeyInvalidatesCachedToken(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
		f := s.buildFilter(t, remoteProviderJSON(""), "")
		checkFilterOutcome(t, f, s.authHeader, "")
		s.setResponse(http.StatusOK, s.JWKS(t, "ES256"))
		s.advanceTo(defaultCacheDuration)
		checkFilterOutcome(t, f, s.authHeader, "401 "+jwtverify.StatusUnknownKey.String())
	})
}

// TestTokensAreRejectedWithoutKeys verifies that all tokens are rejected while
// no valid keys are available. Requests that need no token still pass.
func TestTokensAreRejectedWithoutKeys(t *testing.T) {
	for _, body := range []string{"", "{", `{"keys":[]}`, "<html>", strings.Repeat("[", 10_000)} {
		runFetchSimulation(t, func(t *testing.T, s *jwksFetchSimulation) {
			s.setResponse(http.StatusOK, body)
			f := s.buildFilter(t, remoteProviderJSON(""),
				`,"rules":[{"match":{"prefix":"/"},"requires":{"requires_any":{"requirements":[{"provider_name":"p"},{"allow_missing":{}}]}}}]`)
			for range 3 {
				checkFilterOutcome(t, f, s.authHeader, fetchFailedReply)
			}
			checkFilterOutcome(t, f, "x-token: none", "")
			s.checkFetchTimes(t, "[0s]")
			s.setResponse(http.StatusOK, s.JWKS(t, "HS256"))
			s.advanceTo(defaultRefetchDelay)
			checkFilterOutcome(t, f, s.authHeader, "")
		})
	}
}
