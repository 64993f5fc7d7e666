package httpauthz_test

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// checkKeys requires CheckKeys to return an error with each of want, or nil if there are none.
func (s *issuerSimulation) checkKeys(ctx context.Context, want ...string) {
	s.t.Helper()
	err := s.options.CheckKeys(ctx, s.chain)
	if len(want) == 0 && err != nil {
		s.t.Errorf("CheckKeys() = %v, want nil", err)
	}
	for _, text := range want {
		if err == nil || !strings.Contains(err.Error(), text) {
			s.t.Errorf("CheckKeys() = %v, want an error with %q", err, text)
		}
	}
}

func publishNoKeys(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, `{"keys": []}`) }

func TestKeysAreFetchedAtStartup(t *testing.T) {
	simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
		s.checkFetches(0) // by the load
		s.start()
		time.Sleep(time.Minute)
		s.respond(http.NotFound)
		s.check(s.token("HS256"), 200, 0)
		s.checkKeys(t.Context())
		s.checkFetches(1)
	})
}

func TestFirstTokenOfLateIssuerIsAccepted(t *testing.T) {
	for _, beforeStart := range []http.HandlerFunc{http.NotFound, publishNoKeys} {
		for _, seconds := range []int{0, 4, 16, 61} {
			for _, isProbed := range []bool{false, true} {
				simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
					s.respond(beforeStart)
					s.start()
					for range seconds {
						time.Sleep(time.Second)
						if isProbed {
							s.checkKeys(t.Context(), issuerURL)
						}
					}
					synctest.Wait()
					s.publish("HS256")
					s.check(s.token("HS256"), 200, 0)
				})
			}
		}
	}
}

func TestCheckKeysFollowsIssuer(t *testing.T) {
	simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
		s.hang()
		s.start()
		probe, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		s.checkKeys(probe, issuerURL, "shop/login jwtRules[0]", "has not responded yet")
		s.checkKeys(t.Context(), issuerURL, "deadline exceeded")

		// A frequent probe fetches once a second.
		s.respond(http.NotFound)
		for range 305 {
			s.checkKeys(t.Context(), issuerURL)
			time.Sleep(100 * time.Millisecond)
		}
		s.checkKeys(t.Context(), issuerURL, "HTTP status 404")
		s.checkFetches(1 + 30)
		s.publish("HS256")
		time.Sleep(time.Second)
		s.checkKeys(t.Context())

		s.respond(http.NotFound)
		time.Sleep(time.Hour)
		s.checkKeys(t.Context())
		s.respond(publishNoKeys)
		time.Sleep(time.Minute)
		s.checkKeys(t.Context(), issuerURL, "no valid key")
	})
}

func TestCheckKeysNamesEachRuleWithoutKeys(t *testing.T) {
	rules := remoteRule + ", " + inlineRule(t, "good", "") + `, {issuer: empty, jwks: '{"keys": []}'}, {issuer: nowhere}`
	simulateIssuer(t, rules, func(t *testing.T, s *issuerSimulation) {
		want := `issuer "empty" of RequestAuthentication shop/login jwtRules[2] has no usable keys: invalid jwks: no valid key`
		s.checkKeys(t.Context(), want, `issuer "nowhere"`)
		err := s.options.CheckKeys(t.Context(), s.chain)
		if got := strings.Count(fmt.Sprint(err), "has no usable keys"); got != 2 {
			t.Errorf("the error names %d rules, want 2: %v", got, err)
		}

		s.options.Claims = func(*http.Request) (map[string]any, error) { return nil, nil }
		s.checkKeys(t.Context())
	})
}

func TestReloadFetchesKeysOfNewIssuer(t *testing.T) {
	for _, first := range []string{"", cartLogin(inlineRule(t, "a", ""))} {
		simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
			file := filepath.Join(t.TempDir(), "policies.yaml")
			allowAll := cartPolicy("all", "rules: [{}]")
			testutil.WriteFile(t, file, first+allowAll)
			watcher := testutil.Must(quietLoader.Watch(file))
			defer watcher.Close()
			s.server = s.options.Middleware(echoPathHandler, watcher)

			testutil.WriteFile(t, file, cartLogin(remoteRule)+allowAll)
			time.Sleep(3 * time.Second)
			s.checkFetches(1)
			s.respond(http.NotFound)
			s.check(s.token("HS256"), 200, 0)
		})
	}
}

// TestCheckKeysLosesNoKeys covers a program that reloads its policies itself, during an outage.
func TestCheckKeysLosesNoKeys(t *testing.T) {
	simulateIssuer(t, remoteRule, func(t *testing.T, s *issuerSimulation) {
		s.server = s.options.Middleware(echoPathHandler, sourceFunc(func() authz.Chain { return s.chain }))
		s.check(s.token("HS256"), 200, 0)
		s.respond(http.NotFound)
		s.chain = allowAllWith(t, remoteRule)
		s.checkKeys(t.Context(), "HTTP status 404") // Only a request tells the server of the reload.
		s.check(s.token("HS256"), 200, 0)
		s.checkKeys(t.Context())
	})
}
