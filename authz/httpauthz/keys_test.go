package httpauthz_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testissuer"
)

const (
	issuerURL  = "https://login.example"
	remoteRule = `{issuer: "https://login.example", jwksUri: "https://login.example/keys"}`
	outageLog  = "cannot fetch an issuer's keys"
	day        = 24 * time.Hour
)

// An issuerSimulation is an issuer on an in-memory network, and a server that trusts it. Both
// run in simulated time, which also fails a test that leaves a goroutine behind.
type issuerSimulation struct {
	t       *testing.T
	options httpauthz.Options
	log     testutil.Buffer
	keys    atomic.Value // an http.HandlerFunc
	fetches atomic.Int32
	chain   authz.Chain
	server  http.Handler // nil until start is called
}

func simulateIssuer(t *testing.T, rules string, test func(*testing.T, *issuerSimulation)) {
	t.Helper()
	testissuer.Shared()
	synctest.Test(t, func(t *testing.T) {
		s := &issuerSimulation{t: t}
		mux := http.NewServeMux()
		mux.HandleFunc("login.example/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"jwks_uri": "https://cdn.example/keys"}`)
		})
		mux.HandleFunc("/keys", func(w http.ResponseWriter, r *http.Request) {
			s.fetches.Add(1)
			s.keys.Load().(http.HandlerFunc)(w, r)
		})
		s.publish("HS256")
		s.options = httpauthz.Options{HTTPClient: httptest.NewTestServer(t, mux).Client(), Log: s.log.Logger()}
		s.chain = allowAllWith(t, rules)
		test(t, s)
	})
}

// start starts the server unless it runs already, so that a test can first prepare the issuer.
func (s *issuerSimulation) start() {
	if s.server == nil {
		s.server = s.options.Middleware(echoPathHandler, s.chain)
	}
}

func allowAllWith(t *testing.T, rules string) authz.Chain {
	chain, err := quietLoader.Parse(cartLogin(rules) + cartPolicy("all", "rules: [{}]"))
	testutil.NoError(t, err)
	return chain
}

func (s *issuerSimulation) respond(f http.HandlerFunc) { s.keys.Store(f) }

func (s *issuerSimulation) publish(algs ...string) {
	jwks := testissuer.Shared().JWKS(s.t, algs...)
	s.respond(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, jwks) })
}

func (s *issuerSimulation) hang() {
	s.respond(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
}

// token returns a token that the key for alg has signed.
func (s *issuerSimulation) token(alg string, headers ...string) string {
	return testissuer.Shared().Sign(s.t, alg, `{"iss": "`+issuerURL+`"}`, headers...)
}

// check requires a request with token to get the given status after the given time.
func (s *issuerSimulation) check(token string, want int, wantDelay time.Duration) {
	s.t.Helper()
	s.start()
	w := httptest.NewRecorder()
	start := time.Now()
	s.server.ServeHTTP(w, requestWithToken("/", token))
	if delay := time.Since(start); w.Code != want || delay != wantDelay {
		s.t.Errorf("got status %d (%s) after %v, want %d after %v", w.Code, w.Body, delay, want, wantDelay)
	}
}

func (s *issuerSimulation) checkFetches(want int32) {
	s.t.Helper()
	synctest.Wait()
	if got := s.fetches.Load(); got != want {
		s.t.Errorf("the keys were fetched %d times, want %d", got, want)
	}
}

func TestKeysRotateAndIssuerGoesAway(t *testing.T) {
	for _, rule := range []string{remoteRule, `{issuer: "https://login.example"}`} {
		simulateIssuer(t, rule, func(t *testing.T, s *issuerSimulation) {
			old, rotated := s.token("HS256"), s.token("ES256")
			s.check("", 200, 0)
			s.checkFetches(1)
			s.check(old, 200, 0)
			s.check(rotated, 401, 0)

			// A token finds a new key at once, and the renewal drops an old one.
			s.publish("HS256", "ES256")
			time.Sleep(10 * time.Second)
			s.check(rotated, 200, 0)
			s.checkFetches(2)
			s.publish("ES256")
			s.check(old, 200, 0)
			time.Sleep(5 * time.Minute)
			s.checkFetches(3)
			s.check(old, 401, 0)

			s.respond(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
			time.Sleep(time.Hour)
			s.check(rotated, 200, 0)
			s.check(old, 401, 0)
			s.publish("RS256")
			time.Sleep(time.Minute)
			s.check(rotated, 401, 0)
			s.check(s.token("RS256"), 200, 0)
			if s.log.Count(outageLog) != 1 || s.log.Count("fetched an issuer's keys again") != 1 {
				t.Errorf("want the outage and its end logged once each:\n%s", &s.log)
			}
		})
	}
}

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestKnownKeysLastSevenDays(t *testing.T) {
	simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
		var isDown atomic.Bool
		network := s.options.HTTPClient.Transport
		s.options.HTTPClient.Transport = roundTripFunc(func(r *http.Request) (*http.Response, error) {
			if isDown.Load() {
				return nil, errors.New("refused")
			}
			return network.RoundTrip(r)
		})
		token := s.token("HS256")
		s.check(token, 200, 0)
		isDown.Store(true)
		time.Sleep(7*day - time.Second)
		s.check(token, 200, 0)
		time.Sleep(time.Second)
		s.check(token, 401, 0)
		s.check("", 200, 0)
		if got := s.log.Count("refused"); got != 1 {
			t.Errorf("the cause is logged %d times, want once", got)
		}
	})
}

func TestWithdrawnKeysAreNoOutage(t *testing.T) {
	simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
		token := s.token("HS256")
		s.check(token, 200, 0)
		for _, c := range []struct {
			body string
			want int
		}{{"<html>", 200}, {`{"error": "busy"}`, 200}, {strings.Repeat(" ", 1<<20) + `{"keys": []}`, 200}, {`{"keys": []}`, 401}} {
			s.respond(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.body) })
			time.Sleep(5*time.Minute + time.Second)
			s.check(token, c.want, 0)
		}
	})
}

func TestHangingIssuerDelaysOnlyTokensWithoutKeys(t *testing.T) {
	rules := `{issuer: "https://login.example", jwksUri: "https://login.example/keys", timeout: 2s}, ` + inlineRule(t, "other", "")
	simulateIssuer(t, rules, func(t *testing.T, s *issuerSimulation) {
		token := s.token("HS256")
		s.hang()
		s.start()
		var waiting sync.WaitGroup
		for range 20 {
			waiting.Go(func() { s.check(token, 401, 2*time.Second) })
		}
		s.checkFetches(1)
		s.check("", 200, 0)
		s.check(signed(t, `{"iss": "other"}`), 200, 0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		s.server.ServeHTTP(httptest.NewRecorder(), requestWithToken("/", token).WithContext(ctx))
		if delay := time.Since(start); delay != time.Second {
			t.Errorf("a canceled request waited %v, want 1s", delay)
		}
		waiting.Wait()

		s.publish("HS256")
		time.Sleep(time.Second)
		s.check(token, 200, 0)
		s.hang()
		time.Sleep(5*time.Minute + time.Second)
		s.checkFetches(3)
		s.check(token, 200, 0)
		time.Sleep(time.Second) // lets the fetch end
	})
}

func TestTimeoutIncludesDiscovery(t *testing.T) {
	simulateIssuer(t, `{issuer: "https://login.example", timeout: 3s}`, func(_ *testing.T, s *issuerSimulation) {
		network := s.options.HTTPClient.Transport
		s.options.HTTPClient.Transport = roundTripFunc(func(r *http.Request) (*http.Response, error) {
			if r.URL.Path != "/keys" {
				time.Sleep(2 * time.Second)
			}
			return network.RoundTrip(r)
		})
		s.hang()
		s.check(s.token("HS256"), 401, 3*time.Second)
	})
}

func TestForgedKeyIDsDoNotFloodIssuer(t *testing.T) {
	for _, isDown := range []bool{false, true} {
		simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
			if isDown {
				s.respond(http.NotFound)
			}
			s.start()
			s.checkFetches(1)
			s.fetches.Store(0)
			for i := range 1200 { // two minutes
				s.check(s.token("HS256", "kid", fmt.Sprint(i)), 401, 0)
				time.Sleep(100 * time.Millisecond)
			}
			// One fetch in ten seconds, after three quicker retries.
			if got := s.fetches.Load(); got > 12+3 {
				t.Errorf("issuer down = %t: the keys were fetched %d times, want at most 15", isDown, got)
			}
		})
	}
}

type sourceFunc func() authz.Chain

func (f sourceFunc) Current() authz.Chain { return f() }

func TestKeysSurviveReload(t *testing.T) {
	const edited = `{issuer: "https://login.example", jwksUri: "https://login.example/keys", timeout: 1s, forwardOriginalToken: true}`
	t.Run("a watcher, and a middleware for each request", func(t *testing.T) {
		simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
			file := filepath.Join(t.TempDir(), "policies.yaml")
			write := func(rule string) {
				testutil.WriteFile(t, file, cartLogin(rule)+cartPolicy("all", "rules: [{}]"))
				time.Sleep(3 * time.Second)
				synctest.Wait() // a fetch that starts at this instant holds on to its keys
				runtime.GC()
			}
			write(remoteRule)
			watcher := testutil.Must(quietLoader.Watch(file))
			defer watcher.Close()
			s.server = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				s.options.Middleware(echoPathHandler, watcher).ServeHTTP(w, r)
			})
			s.check(s.token("HS256"), 200, 0)
			s.respond(http.NotFound)
			write(edited)
			s.check(s.token("HS256"), 200, 0)
			s.checkFetches(1)
			write(strings.Replace(remoteRule, "login.example/keys", "new.example/keys", 1))
			s.check(s.token("HS256"), 401, 0)

			// The keys of a removed rule are no longer fetched.
			write("")
			s.check("", 200, 0)
			runtime.GC()
			fetches := s.fetches.Load()
			time.Sleep(time.Minute)
			s.checkFetches(fetches)
		})
	})
	t.Run("the program's own source", func(t *testing.T) {
		simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
			chain := allowAllWith(t, remoteRule)
			s.server = s.options.Middleware(echoPathHandler, sourceFunc(func() authz.Chain { return chain }))
			s.check(s.token("HS256"), 200, 0)
			s.respond(http.NotFound)
			chain = allowAllWith(t, edited)
			s.check(s.token("HS256"), 200, 0)

			// The keys of a removed rule are no longer renewed.
			chain = testutil.Must(policyfile.Options{Log: quietLoader.Log}.Parse(cartPolicy("all", "rules: [{}]")))
			s.check("", 200, 0)
			runtime.GC()
			time.Sleep(time.Hour)
			s.checkFetches(1)
			s.check("", 200, 0)
		})
	})
}

func TestLogHasNoCredentialOfKeyURL(t *testing.T) {
	const rule = `{issuer: "https://login.example", jwksUri: "https://HIDDEN:HIDDEN@login.example/keys?key=HIDDEN"}`
	for name, prepare := range map[string]func(*issuerSimulation){
		"status": func(s *issuerSimulation) {
			s.respond(func(w http.ResponseWriter, r *http.Request) {
				http.Error(w, r.URL.String(), http.StatusForbidden)
			})
		},
		"timeout": (*issuerSimulation).hang,
		"invalid redirect": func(s *issuerSimulation) {
			s.respond(func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Location", "https://login.example/HIDDEN/%zz?key=HIDDEN")
				w.WriteHeader(http.StatusFound)
			})
		},
		"the program's transport": func(s *issuerSimulation) {
			s.options.HTTPClient.Transport = roundTripFunc(func(r *http.Request) (*http.Response, error) {
				return nil, fmt.Errorf("cannot send %s or %s", r.URL, r.URL.RequestURI())
			})
		},
		"malformed URL": func(s *issuerSimulation) {
			noHost := strings.Replace(rule, "https://HIDDEN", "https:HIDDEN", 1) // istiod's webhook accepts it
			s.chain = allowAllWith(s.t, noHost)
		},
	} {
		simulateIssuer(t, rule, func(t *testing.T, s *issuerSimulation) {
			prepare(s)
			s.start()
			token := s.token("HS256")
			w := httptest.NewRecorder()
			s.server.ServeHTTP(w, requestWithToken("/?access_token="+token, ""))
			log := s.log.String()
			if w.Code != http.StatusUnauthorized || s.log.Count("level=WARN") != 1 {
				t.Errorf("%s: got status %d, want 401 and one warning:\n%s", name, w.Code, log)
			}
			log += fmt.Sprint(s.options.CheckKeys(t.Context(), s.chain))
			if strings.Contains(log, "HIDDEN") || strings.Contains(log, strings.Split(token, ".")[2]) {
				t.Errorf("%s: the log has a credential:\n%s", name, log)
			}
		})
	}
}

// TestDefaultClientFetchesKeys uses a real connection.
func TestDefaultClientFetchesKeys(t *testing.T) {
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, testissuer.Shared().JWKS(t, "RS256"))
	}))
	defer issuer.Close()
	s := httpauthz.Middleware(echoPathHandler, allowAllWith(t, `{issuer: a, jwksUri: "`+issuer.URL+`"}`))
	for _, sub := range []string{"before the outage", "after it"} {
		w := httptest.NewRecorder()
		s.ServeHTTP(w, requestWithToken("/", signed(t, `{"iss": "a", "sub": "`+sub+`"}`)))
		if w.Code != http.StatusOK {
			t.Errorf("%s: got status %d, want 200", sub, w.Code)
		}
		issuer.Close()
	}
}
