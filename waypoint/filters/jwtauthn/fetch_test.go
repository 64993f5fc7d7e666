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

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// scene is a world with a server of keys in memory, on a clock that the test moves.
type fetchSimulation struct {
	*testEnv
	clusters   *cluster.Manager
	services   callout.OutageTracker
	startTime  time.Time
	authHeader string // a header with a token that the keys at first verify

	mu         sync.Mutex
	status     int // 0: the server does not answer
	body       string
	fetchTimes []time.Duration // when, since the scene began
}

// play runs a test in a scene.
func runFetchSimulation(t *testing.T, test func(*testing.T, *fetchSimulation)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &fetchSimulation{
			testEnv: &testEnv{testIssuer: sharedTestIssuer(), stats: metrics.NewStats()}, startTime: time.Now(),
		}
		s.clusters = cluster.NewManager(cluster.Options{Dialer: s})
		defer s.clusters.Close()
		s.Compiler = HTTP(deps.Deps{Stats: s.stats, Clusters: s.clusters, Services: &s.services})
		s.authHeader = bearerHeader(s.sign(t, "HS256", `{"iss":"me"}`))
		s.setResponse(http.StatusOK, s.jwksJSON(t, "HS256"))
		s.pushCluster("keys")
		test(t, s)
	})
}

// pushCluster makes the cluster of the server known. Its address is never dialled.
func (s *fetchSimulation) pushCluster(name string) {
	const at, many = "127.0.0.1:1", 1 << 30
	s.clusters.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{name: {
		Name: name, CircuitBreakers: compiled.CircuitBreakers{
			MaxConnections: many, MaxPending: many, MaxRequests: many, MaxRetries: many,
		},
		Endpoints: []*compiled.Endpoint{
			{
				Key: at, DisplayName: at, Address: netip.MustParseAddrPort(at), Weight: 1,
				Hops: []compiled.Hop{{Dial: at}},
			},
		},
	}}})
}

func (s *fetchSimulation) setResponse(status int, body string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status, s.body = status, body
}

// DialContext returns a connection on which the server answers one request.
func (s *fetchSimulation) DialContext(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		defer func() { _ = server.Close() }()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err != nil {
			return
		}
		s.mu.Lock()
		s.fetchTimes = append(s.fetchTimes, time.Since(s.startTime))
		status, body := s.status, s.body
		s.mu.Unlock()
		if status != 0 {
			_, _ = fmt.Fprintf(server, "HTTP/1.1 %d \r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s", status,
				len(body), body)
		}
		_, _ = io.Copy(io.Discard, server)
	}()
	return client, nil
}

// at moves the clock to a time since the scene began, and waits for what happens then.
func (s *fetchSimulation) advanceTo(d time.Duration) {
	time.Sleep(time.Until(s.startTime.Add(d)))
	synctest.Wait()
}

// fetches are the times at which the server was asked.
func (s *fetchSimulation) observedFetches() []time.Duration {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.fetchTimes)
}

func (s *fetchSimulation) wantFetchTimes(t *testing.T, want string) {
	t.Helper()
	if got := fmt.Sprint(s.observedFetches()); got != want {
		t.Errorf("fetched at %s, want %s", got, want)
	}
}

func wantOutcome(t *testing.T, f filter.HTTP, header, want string) {
	t.Helper()
	if got := runFilter(f, New("GET", "/", header)); got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

const fetchFailedOutcome = "401 Jwks remote fetch is failed"

// Keys are renewed five seconds before their end, or a tenth of their life if that is longer, but not in its first half.
func TestKeyRenewalSchedule(t *testing.T) {
	for fields, renewed := range map[string]time.Duration{
		``:                         9 * time.Minute,
		`,"cache_duration":"100s"`: 90 * time.Second,
		`,"cache_duration":"20s"`:  15 * time.Second,
		`,"cache_duration":"6s"`:   3 * time.Second,
	} {
		runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
			f := s.buildFilter(t, remoteProviderJSON(fields), "")
			for _, d := range []time.Duration{
				0, renewed - time.Millisecond, renewed + time.Millisecond, renewed + time.Second,
			} {
				s.advanceTo(d)
				wantOutcome(t, f, s.authHeader, "")
			}
			s.wantFetchTimes(t, fmt.Sprint([]time.Duration{0, renewed + time.Millisecond}))
			wantCounters(t, s.stats, "allowed 4, jwks_fetch_success 2, jwt_cache_hit 3, jwt_cache_miss 1")
		})
		runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
			f := s.buildFilter(t, remoteProviderJSON(fields+`,"async_fetch":{}`), "")
			s.advanceTo(2 * renewed)
			s.wantFetchTimes(t, fmt.Sprint([]time.Duration{0, renewed, 2 * renewed}))
			runtime.KeepAlive(f)
		})
	}
}

// Requests do not wait for a renewal. When the keys have expired they wait for five seconds at most.
func TestRequestsWaitOnlyForExpiredKeys(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		f := s.buildFilter(t, strings.Replace(remoteProviderJSON(`,"cache_duration":"100s"`), `"5s"`, `"0s"`, 1), "")
		wantOutcome(t, f, s.authHeader, "")
		s.setResponse(0, "")
		for _, step := range []struct {
			at, until time.Duration
			want      string
		}{{91 * time.Second, 91 * time.Second, ""}, {100 * time.Second, 105 * time.Second, fetchFailedOutcome}} {
			s.advanceTo(step.at)
			wantOutcome(t, f, s.authHeader, step.want)
			if got := time.Since(s.startTime); got != step.until {
				t.Errorf("asked at %v, answered at %v", step.at, got)
			}
		}
	})
}

// After a fetch that failed, the server is left alone for a second. It is a problem until it answers again.
func TestJWKSEndpointFailure(t *testing.T) {
	for status, want := range map[int]string{
		http.StatusNotFound: "HTTP status 404",
		http.StatusOK:       "response is not a valid JWKS: not a JSON object", 0: "deadline",
	} {
		runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
			f := s.buildFilter(t, remoteProviderJSON(""), "")
			s.setResponse(status, "sorry")
			x := New("GET", "/", s.authHeader)
			f.Request(x)
			if r := x.TakeReply(); r.Cause != failures.TokenKeysMissing ||
				r.Reason != `the waypoint could not fetch the JWKS from http://keys.example/keys?a=1; issuer "me"` {
				t.Errorf("%v: %s", r.Cause, r.Reason)
			}
			if p := s.services.Problems(); len(p) != 1 || p[0].Serves != problems.ServesNone ||
				!strings.Contains(p[0].Error, want) {
				t.Errorf("problems %+v, want %q", p, want)
			}
			failed := time.Since(s.startTime)
			s.setResponse(http.StatusOK, s.jwksJSON(t, "HS256"))
			s.advanceTo(failed + time.Second - time.Millisecond)
			wantOutcome(t, f, s.authHeader, fetchFailedOutcome)
			s.advanceTo(failed + time.Second)
			wantOutcome(t, f, s.authHeader, "")
			if p := s.services.Problems(); len(p) != 0 {
				t.Errorf("afterwards: problems %+v", p)
			}
			wantCounters(t, s.stats, "allowed 1, denied 2, jwks_fetch_success 1, jwks_fetch_failed 1, jwt_cache_miss 3")
		})
	}
}

// Only a fetch that failed is followed by a pause.
func TestShortLivedKeysRefetchWithoutDelay(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		f := s.buildFilter(t, remoteProviderJSON(`,"cache_duration":"0.1s"`), "")
		wantOutcome(t, f, s.authHeader, "")
		s.advanceTo(100 * time.Millisecond)
		wantOutcome(t, f, s.authHeader, "")
		s.wantFetchTimes(t, "[0s 100ms]")
	})
}

// In the background a fetch that failed is repeated after failed_refetch_duration. Nobody has asked for it, so it is not counted.
func TestFailedAsyncFetchIsRepeated(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		s.setResponse(http.StatusNotFound, "")
		f := s.buildFilter(t, remoteProviderJSON(`,"async_fetch":{"failed_refetch_duration":"3s"}`), "")
		s.advanceTo(7 * time.Second)
		s.wantFetchTimes(t, "[0s 3s 6s]")
		if p := s.services.Problems(); len(p) != 1 {
			t.Errorf("problems %+v", p)
		}
		wantCounters(t, s.stats, "")
		runtime.KeepAlive(f)
	})
}

// The cluster of the server may come a moment after the filter. That is a problem only if a request needed it, and no reason for a pause.
func TestJWKSClusterArrivesAfterFilter(t *testing.T) {
	for fields, want := range map[string]int{``: 1, `,"async_fetch":{}`: 0} {
		runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
			f := s.buildFilter(t,
				strings.Replace(remoteProviderJSON(fields), `"cluster":"keys"`, `"cluster":"later"`, 1), "")
			s.advanceTo(0)
			wantOutcome(t, f, s.authHeader, fetchFailedOutcome)
			if p := s.services.Problems(); len(p) != want {
				t.Errorf("%s: problems %+v", fields, p)
			}
			s.pushCluster("later")
			wantOutcome(t, f, s.authHeader, "")
		})
	}
}

// Each wait between retries may be twice as long as the one before, up to max_interval. Retries end with a success, or with the timeout.
func TestFetchRetryBackoff(t *testing.T) {
	const policy = `,"retry_policy":{"num_retries":100,"retry_back_off":{"base_interval":"0.001s","max_interval":"0.032s"}}`
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		wantOutcome(t, s.buildFilter(t, remoteProviderJSON(policy), ""), s.authHeader, "")
		s.wantFetchTimes(t, "[0s]")
	})
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		s.setResponse(http.StatusNotFound, "")
		wantOutcome(t, s.buildFilter(t, remoteProviderJSON(policy), ""), s.authHeader, fetchFailedOutcome)
		times := s.observedFetches()
		limit, longest := time.Millisecond, time.Duration(0)
		for i := 1; i < len(times); i++ {
			wait := times[i] - times[i-1]
			if wait > limit {
				t.Errorf("wait %d is %v, above %v", i, wait, limit)
			}
			limit, longest = min(2*limit, 32*time.Millisecond), max(longest, wait)
		}
		if len(times) != 101 || longest <= 2*time.Millisecond {
			t.Errorf("%d attempts, at most %v apart", len(times), longest)
		}
	})
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		s.setResponse(http.StatusNotFound, "")
		wantOutcome(t, s.buildFilter(t, remoteProviderJSON(`,"retry_policy":{"num_retries":1000}`), ""), s.authHeader,
			fetchFailedOutcome)
		if took := time.Since(s.startTime); took != 5*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

// Only a token of an unknown key has keys fetched early, and only keys that are ten seconds old.
func TestUnknownKeyRefetchIsRateLimited(t *testing.T) {
	runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
		f, unknown := s.buildFilter(t, remoteProviderJSON(""), ""), "401 "+statusUnknownKey.String()
		rotated := bearerHeader(s.sign(t, "HS384", `{"iss":"me"}`))
		wantOutcome(t, f, s.authHeader, "")
		s.advanceTo(10*time.Second - time.Millisecond)
		wantOutcome(t, f, rotated, unknown)
		s.advanceTo(10 * time.Second)
		wantOutcome(t, f, rotated, unknown)

		s.advanceTo(20 * time.Second)
		wantOutcome(t, f, bearerHeader(s.sign(t, "HS256", `{"iss":"me"}`, "crit", "x")),
			"401 "+statusVerificationFailed.String())
		s.advanceTo(30 * time.Second)
		s.setResponse(http.StatusNotFound, "")
		wantOutcome(t, f, rotated, unknown) // the keys that are there still hold

		s.advanceTo(40 * time.Second)
		s.setResponse(http.StatusOK, s.jwksJSON(t, "HS256", "HS384"))
		wantOutcome(t, f, rotated, "")
		for range 2 { // verified anew with the other keys, and remembered again
			wantOutcome(t, f, s.authHeader, "")
		}

		s.advanceTo(50 * time.Second)
		s.setResponse(http.StatusOK, s.jwksJSON(t, "HS256", "HS512"))
		forged := testIssuer{"HS512": make([]byte, 64)}.sign(t, "HS512", `{"iss":"me"}`)
		wantOutcome(t, f, bearerHeader(forged), "401 "+statusVerificationFailed.String()) // to name a new key is not enough
		s.wantFetchTimes(t, "[0s 10s 30s 40s 50s]")
	})
}

// A client that leaves while keys are fetched gets no answer, and its other tokens are not looked at.
func TestClientDisconnectDuringFetch(t *testing.T) {
	for _, requires := range []string{
		`{"provider_name":"p"}`, `{"allow_missing_or_failed":{}}`,
		`{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"p"},{"allow_missing_or_failed":{}}]}}`,
	} {
		for _, haveOlder := range []bool{false, true} {
			runFetchSimulation(t, func(t *testing.T, s *fetchSimulation) {
				f := s.buildFilter(t, remoteProviderJSON(""),
					`,"rules":[{"match":{"prefix":"/"},"requires":`+requires+`}]`)
				want := "jwt_cache_miss 1"
				if haveOlder {
					wantOutcome(t, f, s.authHeader, "")
					want = "allowed 1, jwks_fetch_success 1, jwt_cache_miss 2"
				}
				s.advanceTo(time.Minute)
				s.setResponse(0, "")
				token := s.sign(t, "HS384", `{"iss":"me"}`)
				x := New("GET", "/?access_token="+token, bearerHeader(token))
				leaves := make(chan struct{})
				CallbacksOf(x).Abort = leaves
				time.AfterFunc(time.Second, func() { close(leaves) })
				if a := f.Request(x); a != filter.Abandon {
					t.Errorf("%s: %v", requires, a)
				}
				wantCounters(t, s.stats, want)
				s.advanceTo(2 * time.Minute) // the fetch goes on until its timeout
			})
		}
	}
}
