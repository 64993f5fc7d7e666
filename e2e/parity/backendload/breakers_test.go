//go:build envoy

package backendload

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A breakerCase is a service whose circuit breakers admit a known number of
// concurrent requests.
type breakerCase struct {
	serviceConfig
	request request
	active  int // requests that reach the backend
	queued  int // further requests that wait
	// rampUp sends the active requests one by one. A short queue needs that,
	// because a request is also pending while its connection is dialed. Envoy
	// can also stall TCP sessions that open while it rejects others.
	rampUp bool
	bursts []int // the default is three rounds of sizes around the limit
}

func breakerCases() (cases []breakerCase) {
	for _, inMesh := range []bool{true, false} {
		add := func(name string, u upstream, c breakerCase) {
			u.inMesh = inMesh
			c.name = name + " " + u.String()
			c.app = u
			cases = append(cases, c)
		}
		for _, u := range []upstream{{}, {http2: true, streams: 3}} {
			capacity := 2 * max(u.streams, 1)
			u.breakers = jsonObject{"max_requests": 4}
			add("max_requests", u, breakerCase{active: 4})
			u.breakers = jsonObject{"max_connections": 2, "max_pending_requests": 4}
			add("max_pending_requests", u, breakerCase{active: capacity, queued: 4, rampUp: true})
			u.breakers = jsonObject{"max_connections": 2, "max_requests": capacity, "max_pending_requests": 30}
			add("all three", u, breakerCase{active: capacity, queued: 30, rampUp: true})
			u.breakers = jsonObject{"max_retries": 3}
			add("max_retries", u, breakerCase{
				serviceConfig: serviceConfig{route: `"retry_policy": {"retry_on": "5xx", "num_retries": 1}`},
				request:       request{do: "fail-first"},
				active:        3,
			})
		}
		// A client cannot tell when the proxy has finished closing a session, so
		// each burst gets a service of its own. Sessions ignore max_requests.
		for i, size := range []int{2, 3, 3, 4, 4, 13} {
			add(fmt.Sprint("TCP max_connections ", i), upstream{breakers: jsonObject{"max_connections": 3, "max_requests": 1}}, breakerCase{
				serviceConfig: serviceConfig{tcp: `"idle_timeout": "60s"`},
				active:        3,
				rampUp:        true,
				bursts:        []int{size},
			})
		}
	}
	return cases
}

// checkBurst sends size concurrent requests, and verifies that exactly those
// beyond the limits fail.
func (c *breakerCase) checkBurst(s *service, size int) error {
	q := c.request
	q.do += " hold"
	active, wantFailed := int64(min(size, c.active)), int64(max(size-c.active-c.queued, 0))
	var failed atomic.Int64
	var wg sync.WaitGroup
	var err error
	for i := range size {
		wg.Go(func() {
			client := s.newClient()
			defer client.CloseIdleConnections()
			if status, err := s.send(client, q, i); err != nil || status != http.StatusOK {
				failed.Add(1)
			}
		})
		if c.rampUp && i < c.active && err == nil {
			err = awaitRequests("backend", s.backend.held.Load, i+1)
		}
	}
	if err == nil {
		err = testutil.Poll(context.Background(), testutil.WaitLimit, func() error {
			held := s.backend.held.Load()
			if held > active || (held == active && failed.Load() >= wantFailed) {
				return nil
			}
			return fmt.Errorf("%d requests are active and %d failed, want %d and %d", held, failed.Load(), active, wantFailed)
		})
	}
	held := s.backend.held.Load()
	s.backend.release(true)
	wg.Wait()
	s.backend.holdAgain()
	if err != nil || held != active || failed.Load() != wantFailed {
		return errors.Join(err, fmt.Errorf("burst of %d: %d were active and %d failed, want %d and %d",
			size, held, failed.Load(), active, wantFailed))
	}
	return nil
}

// TestBurstsAroundBreakerLimits verifies that both proxies reject the same
// number of requests just below, at and above each circuit breaker's limit.
func TestBurstsAroundBreakerLimits(t *testing.T) {
	cases := breakerCases()
	var configs []serviceConfig
	for _, c := range cases {
		configs = append(configs, c.serviceConfig)
	}
	envoy, ours := startSides(t, configs)
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			limit := c.active + c.queued
			if c.bursts == nil {
				c.bursts = slices.Repeat([]int{limit + 1, limit, limit - 1, limit + 10}, 3)
			}
			var wg sync.WaitGroup
			for _, s := range []*service{envoy.services[c.name], ours.services[c.name]} {
				wg.Go(func() {
					for _, size := range c.bursts {
						if err := c.checkBurst(s, size); err != nil {
							t.Errorf("%s: %v", s.Name, err)
							return
						}
					}
				})
			}
			wg.Wait()
		})
	}
}
