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
type scene struct {
	*world
	clusters *cluster.Manager
	services callout.Services
	began    time.Time
	token    string // a header with a token that the keys at first verify

	mu     sync.Mutex
	status int // 0: the server does not answer
	body   string
	asked  []time.Duration // when, since the scene began
}

// play runs a test in a scene.
func play(t *testing.T, test func(*testing.T, *scene)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		s := &scene{world: &world{issuer: newIssuer(), stats: metrics.NewStats()}, began: time.Now()}
		s.clusters = cluster.NewManager(cluster.Options{Dialer: s})
		defer s.clusters.Close()
		s.Compiler = HTTP(deps.Parts{Stats: s.stats, Clusters: s.clusters, Services: &s.services})
		s.token = bearer(s.sign(t, "HS256", `{"iss":"me"}`))
		s.says(http.StatusOK, s.keys(t, "HS256"))
		s.pushCluster("keys")
		test(t, s)
	})
}

// pushCluster makes the cluster of the server known. Its address is never dialled.
func (s *scene) pushCluster(name string) {
	const at, many = "127.0.0.1:1", 1 << 30
	s.clusters.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{name: {
		Name: name, Limits: compiled.CircuitBreakers{MaxConnections: many, MaxPending: many, MaxRequests: many, MaxRetries: many},
		Endpoints: []*compiled.Endpoint{{Key: at, Display: at, Address: netip.MustParseAddrPort(at), Weight: 1, Hops: []compiled.Hop{{Dial: at}}}},
	}}})
}

func (s *scene) says(status int, body string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status, s.body = status, body
}

// DialContext returns a connection on which the server answers one request.
func (s *scene) DialContext(context.Context, string, string) (net.Conn, error) {
	client, server := net.Pipe()
	go func() {
		defer func() { _ = server.Close() }()
		if _, err := http.ReadRequest(bufio.NewReader(server)); err != nil {
			return
		}
		s.mu.Lock()
		s.asked = append(s.asked, time.Since(s.began))
		status, body := s.status, s.body
		s.mu.Unlock()
		if status != 0 {
			_, _ = fmt.Fprintf(server, "HTTP/1.1 %d \r\nconnection: close\r\ncontent-length: %d\r\n\r\n%s", status, len(body), body)
		}
		_, _ = io.Copy(io.Discard, server)
	}()
	return client, nil
}

// at moves the clock to a time since the scene began, and waits for what happens then.
func (s *scene) at(d time.Duration) {
	time.Sleep(time.Until(s.began.Add(d)))
	synctest.Wait()
}

// fetches are the times at which the server was asked.
func (s *scene) fetches() []time.Duration {
	synctest.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.asked)
}

func (s *scene) fetchedAt(t *testing.T, want string) {
	t.Helper()
	if got := fmt.Sprint(s.fetches()); got != want {
		t.Errorf("fetched at %s, want %s", got, want)
	}
}

func answers(t *testing.T, f filter.HTTP, header, want string) {
	t.Helper()
	if got := outcome(f, New("GET", "/", header)); got != want {
		t.Errorf("%q, want %q", got, want)
	}
}

const noKeys = "401 Jwks remote fetch is failed"

// Keys are renewed five seconds before their end, or a tenth of their life if that is longer, but not in its first half.
func TestWhenKeysAreRenewed(t *testing.T) {
	for fields, renewed := range map[string]time.Duration{
		``:                         9 * time.Minute,
		`,"cache_duration":"100s"`: 90 * time.Second,
		`,"cache_duration":"20s"`:  15 * time.Second,
		`,"cache_duration":"6s"`:   3 * time.Second,
	} {
		play(t, func(t *testing.T, s *scene) {
			f := s.filter(t, fromServer(fields), "")
			for _, d := range []time.Duration{0, renewed - time.Millisecond, renewed + time.Millisecond, renewed + time.Second} {
				s.at(d)
				answers(t, f, s.token, "")
			}
			s.fetchedAt(t, fmt.Sprint([]time.Duration{0, renewed + time.Millisecond}))
			counted(t, s.stats, "allowed 4, jwks_fetch_success 2, jwt_cache_hit 3, jwt_cache_miss 1")
		})
		play(t, func(t *testing.T, s *scene) {
			f := s.filter(t, fromServer(fields+`,"async_fetch":{}`), "")
			s.at(2 * renewed)
			s.fetchedAt(t, fmt.Sprint([]time.Duration{0, renewed, 2 * renewed}))
			runtime.KeepAlive(f)
		})
	}
}

// Requests do not wait for a renewal. When the keys have expired they wait for five seconds at most.
func TestWaitingForKeys(t *testing.T) {
	play(t, func(t *testing.T, s *scene) {
		f := s.filter(t, strings.Replace(fromServer(`,"cache_duration":"100s"`), `"5s"`, `"0s"`, 1), "")
		answers(t, f, s.token, "")
		s.says(0, "")
		for _, step := range []struct {
			at, until time.Duration
			want      string
		}{{91 * time.Second, 91 * time.Second, ""}, {100 * time.Second, 105 * time.Second, noKeys}} {
			s.at(step.at)
			answers(t, f, s.token, step.want)
			if got := time.Since(s.began); got != step.until {
				t.Errorf("asked at %v, answered at %v", step.at, got)
			}
		}
	})
}

// After a fetch that failed, the server is left alone for a second. It is a problem until it answers again.
func TestServerOfKeysFails(t *testing.T) {
	for status, want := range map[int]string{http.StatusNotFound: "HTTP status 404", http.StatusOK: "response is not a valid JWKS: not a JSON object", 0: "deadline"} {
		play(t, func(t *testing.T, s *scene) {
			f := s.filter(t, fromServer(""), "")
			s.says(status, "sorry")
			x := New("GET", "/", s.token)
			f.Request(x)
			if r := x.TakeReply(); r.Cause != failures.TokenKeysMissing || r.Why != `the waypoint could not fetch the JWKS from http://keys.example/keys?a=1; issuer "me"` {
				t.Errorf("%v: %s", r.Cause, r.Why)
			}
			if p := s.services.Problems(); len(p) != 1 || p[0].Serves != problems.Nobody || !strings.Contains(p[0].Error, want) {
				t.Errorf("problems %+v, want %q", p, want)
			}
			failed := time.Since(s.began)
			s.says(http.StatusOK, s.keys(t, "HS256"))
			s.at(failed + time.Second - time.Millisecond)
			answers(t, f, s.token, noKeys)
			s.at(failed + time.Second)
			answers(t, f, s.token, "")
			if p := s.services.Problems(); len(p) != 0 {
				t.Errorf("afterwards: problems %+v", p)
			}
			counted(t, s.stats, "allowed 1, denied 2, jwks_fetch_success 1, jwks_fetch_failed 1, jwt_cache_miss 3")
		})
	}
}

// Only a fetch that failed is followed by a pause.
func TestKeysThatAreShortLived(t *testing.T) {
	play(t, func(t *testing.T, s *scene) {
		f := s.filter(t, fromServer(`,"cache_duration":"0.1s"`), "")
		answers(t, f, s.token, "")
		s.at(100 * time.Millisecond)
		answers(t, f, s.token, "")
		s.fetchedAt(t, "[0s 100ms]")
	})
}

// In the background a fetch that failed is repeated after failed_refetch_duration. Nobody has asked for it, so it is not counted.
func TestBackgroundFetchFails(t *testing.T) {
	play(t, func(t *testing.T, s *scene) {
		s.says(http.StatusNotFound, "")
		f := s.filter(t, fromServer(`,"async_fetch":{"failed_refetch_duration":"3s"}`), "")
		s.at(7 * time.Second)
		s.fetchedAt(t, "[0s 3s 6s]")
		if p := s.services.Problems(); len(p) != 1 {
			t.Errorf("problems %+v", p)
		}
		counted(t, s.stats, "")
		runtime.KeepAlive(f)
	})
}

// The cluster of the server may come a moment after the filter. That is a problem only if a request needed it, and no reason for a pause.
func TestClusterComesLater(t *testing.T) {
	for fields, want := range map[string]int{``: 1, `,"async_fetch":{}`: 0} {
		play(t, func(t *testing.T, s *scene) {
			f := s.filter(t, strings.Replace(fromServer(fields), `"cluster":"keys"`, `"cluster":"later"`, 1), "")
			s.at(0)
			answers(t, f, s.token, noKeys)
			if p := s.services.Problems(); len(p) != want {
				t.Errorf("%s: problems %+v", fields, p)
			}
			s.pushCluster("later")
			answers(t, f, s.token, "")
		})
	}
}

// Each wait between retries may be twice as long as the one before, up to max_interval. Retries end with a success, or with the timeout.
func TestRetriesOfAFetch(t *testing.T) {
	const policy = `,"retry_policy":{"num_retries":100,"retry_back_off":{"base_interval":"0.001s","max_interval":"0.032s"}}`
	play(t, func(t *testing.T, s *scene) {
		answers(t, s.filter(t, fromServer(policy), ""), s.token, "")
		s.fetchedAt(t, "[0s]")
	})
	play(t, func(t *testing.T, s *scene) {
		s.says(http.StatusNotFound, "")
		answers(t, s.filter(t, fromServer(policy), ""), s.token, noKeys)
		asked := s.fetches()
		limit, longest := time.Millisecond, time.Duration(0)
		for i := 1; i < len(asked); i++ {
			wait := asked[i] - asked[i-1]
			if wait > limit {
				t.Errorf("wait %d is %v, above %v", i, wait, limit)
			}
			limit, longest = min(2*limit, 32*time.Millisecond), max(longest, wait)
		}
		if len(asked) != 101 || longest <= 2*time.Millisecond {
			t.Errorf("%d attempts, at most %v apart", len(asked), longest)
		}
	})
	play(t, func(t *testing.T, s *scene) {
		s.says(http.StatusNotFound, "")
		answers(t, s.filter(t, fromServer(`,"retry_policy":{"num_retries":1000}`), ""), s.token, noKeys)
		if took := time.Since(s.began); took != 5*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

// Only a token of an unknown key has keys fetched early, and only keys that are ten seconds old.
func TestWhenAnUnknownKeyIsFetched(t *testing.T) {
	play(t, func(t *testing.T, s *scene) {
		f, unknown := s.filter(t, fromServer(""), ""), "401 "+unknownKey.String()
		rotated := bearer(s.sign(t, "HS384", `{"iss":"me"}`))
		answers(t, f, s.token, "")
		s.at(10*time.Second - time.Millisecond)
		answers(t, f, rotated, unknown)
		s.at(10 * time.Second)
		answers(t, f, rotated, unknown)

		s.at(20 * time.Second)
		answers(t, f, bearer(s.sign(t, "HS256", `{"iss":"me"}`, "crit", "x")), "401 "+notVerified.String())
		s.at(30 * time.Second)
		s.says(http.StatusNotFound, "")
		answers(t, f, rotated, unknown) // the keys that are there still hold

		s.at(40 * time.Second)
		s.says(http.StatusOK, s.keys(t, "HS256", "HS384"))
		answers(t, f, rotated, "")
		for range 2 { // verified anew with the other keys, and remembered again
			answers(t, f, s.token, "")
		}

		s.at(50 * time.Second)
		s.says(http.StatusOK, s.keys(t, "HS256", "HS512"))
		forged := issuer{"HS512": make([]byte, 64)}.sign(t, "HS512", `{"iss":"me"}`)
		answers(t, f, bearer(forged), "401 "+notVerified.String()) // to name a new key is not enough
		s.fetchedAt(t, "[0s 10s 30s 40s 50s]")
	})
}

// A client that leaves while keys are fetched gets no answer, and its other tokens are not looked at.
func TestClientLeavesDuringAFetch(t *testing.T) {
	for _, requires := range []string{
		`{"provider_name":"p"}`, `{"allow_missing_or_failed":{}}`,
		`{"requires_any":{"requirements":[{"provider_name":"p"},{"provider_name":"p"},{"allow_missing_or_failed":{}}]}}`,
	} {
		for _, haveOlder := range []bool{false, true} {
			play(t, func(t *testing.T, s *scene) {
				f := s.filter(t, fromServer(""), `,"rules":[{"match":{"prefix":"/"},"requires":`+requires+`}]`)
				want := "jwt_cache_miss 1"
				if haveOlder {
					answers(t, f, s.token, "")
					want = "allowed 1, jwks_fetch_success 1, jwt_cache_miss 2"
				}
				s.at(time.Minute)
				s.says(0, "")
				token := s.sign(t, "HS384", `{"iss":"me"}`)
				x := New("GET", "/?access_token="+token, bearer(token))
				leaves := make(chan struct{})
				LifeOf(x).Leaves = leaves
				time.AfterFunc(time.Second, func() { close(leaves) })
				if a := f.Request(x); a != filter.Abandon {
					t.Errorf("%s: %v", requires, a)
				}
				counted(t, s.stats, want)
				s.at(2 * time.Minute) // the fetch goes on until its timeout
			})
		}
	}
}
