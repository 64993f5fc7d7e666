package waypoint_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/extend"

	authv3 "github.com/envoyproxy/go-control-plane/envoy/service/auth/v3"
)

// callCounts records how often the counting filters and the authorization
// service have seen each request, by the request's X-Id header.
type callCounts struct {
	mu   sync.Mutex
	byID map[string]map[string]int
}

func (c *callCounts) add(id, part string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byID[id] == nil {
		c.byID[id] = map[string]int{}
	}
	c.byID[id][part]++
}

// countCalls installs the extension and the service that the guard parts use.
func (m *mesh) countCalls() *callCounts {
	c := &callCounts{byID: map[string]map[string]int{}}
	m.serveAuthorizer(func(_ context.Context, r *authv3.AttributeContext_HttpRequest) {
		c.add(r.GetHeaders()["x-id"], "ext_authz")
	})
	m.extensions = append(m.extensions, extend.Middleware("count", func(config struct{ Part string }) func(http.Handler) http.Handler {
		return func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				c.add(r.Header.Get("X-Id"), config.Part)
				next.ServeHTTP(w, r)
			})
		}
	}))
	return c
}

// check verifies that each guard of the configuration that admitted s has seen it
// exactly once, and that no other guard has.
func (c *callCounts) check(s *session) error {
	want := map[string]int{}
	for _, p := range s.admittedBy {
		if p.effect == guards && s.id != "" {
			want[p.name]++
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := c.byID[s.id]; s.id != "" && !maps.Equal(got, want) {
		return fmt.Errorf("the filters saw it %v times, want %v", got, want)
	}
	return nil
}

// A fate is what must happen to a session that is open during a push.
type fate string

const (
	continues fate = "continues"
	isReset   fate = "is reset"
	mayDrain  fate = "may drain" // The rules allow both.
)

// fateOf returns the fate of a session of the given kind. fresh is what a
// waypoint that starts with the new configuration does with the same request.
func (x *pairs) fateOf(kind string, s *pairService, fresh admission) fate {
	isHTTP := kind != "TCP"
	before, now := s.before.withEffect(guards, rewrites), s.setup.withEffect(guards, rewrites)
	sameStages := !isHTTP || slices.Equal(before, now)
	newGuard := isHTTP && slices.ContainsFunc(s.setup.withEffect(guards), func(name string) bool {
		return !slices.Contains(before, name)
	})
	failsClosed := x.connect.has(unsupported) || slices.ContainsFunc(s.setup, func(p *part) bool {
		return p.kind == unsupported && p.effect != routesOnly && (isHTTP || p.network != nil)
	})
	switch {
	case fresh == admitted && !x.drains:
		return continues
	case isHTTP && s.setup.has(mistake):
		return mayDrain // The chain either fails closed or keeps its last valid routes.
	case x.drains && (failsClosed || newGuard || fresh == denied):
		return isReset
	case failsClosed:
		return continues
	case fresh == denied && kind == awaitingResponse:
		return continues // The upstream has it, so it completes within the drain time.
	case !sameStages:
		return mayDrain
	case fresh == denied:
		return isReset
	}
	return continues // It is allowed, or only the routes have changed.
}

// checkSessions verifies the fate of the sessions that were open during the push,
// and then opens those that are missing. c is a client of a fresh waypoint, and
// long has the clients of the waypoint that got the push.
func (x *pairs) checkSessions(t *testing.T, service int, c *client, long map[string]*client) {
	s := x.services[service]
	for kind, open := range sessions {
		reference, fresh := open(c, service)
		reference.end()
		if old := s.sessions[kind]; old != nil {
			want := x.fateOf(kind, s, fresh)
			x.total[kind+" "+string(want)]++
			var err error
			switch want {
			case continues:
				err = old.echo()
			case isReset:
				err = old.wantReset()
			case mayDrain:
			}
			if err = errors.Join(err, x.calls.check(old)); err != nil {
				t.Errorf("service %d, open %s (want: %s): %v\nbefore %v\nnow    %v\nCONNECT %v",
					service, kind, want, err, s.before, s.setup, x.connect)
			}
			// Keep a session for the next push only if this one has not affected it.
			unaffected := want == continues && fresh == admitted && kind != awaitingResponse &&
				slices.Equal(s.before.withEffect(guards, rewrites), s.setup.withEffect(guards, rewrites))
			if unaffected {
				continue
			}
			old.end()
		}
		got := s.open(kind, long[kind], service)
		if (got == admitted) != (fresh == admitted) && (!s.setup.has(mistake) || got == admitted) {
			t.Errorf("service %d, new %s: %s, but a fresh waypoint: %s\nnow %v", service, kind, got, fresh, s.setup)
		}
	}
}

// open opens the Service's session of the given kind.
func (s *pairService) open(kind string, c *client, service int) admission {
	opened, result := sessions[kind](c, service)
	if s.sessions[kind] = opened; opened != nil {
		opened.admittedBy = s.setup
	}
	return result
}
