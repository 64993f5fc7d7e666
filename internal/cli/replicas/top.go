package replicas

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/cli/kubectl"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
)

// Top samples every replica and returns the merged /top response. Its counters
// never decrease: they keep the requests of replicas that have since exited.
func (s *Set) Top(ctx context.Context) *admin.Top {
	at := time.Now() // An unresponsive replica must not shift the interval.
	results := s.each(func(r *replica, tunnel *kubectl.Tunnel) error { return s.sample(ctx, r, tunnel) })
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.totals.snapshot()
	t.Node, t.At, t.Replicas = s.Name(), at, s.coverage(results)
	t.Problems, t.Control.Connected = []problems.Problem{}, t.Replicas.Covered > 0
	for _, r := range s.sorted() {
		if err, tried := results[r]; tried && err == nil && r.last != nil && !r.terminating {
			mergeHealth(t, r.name, r.last)
		}
	}
	if t.State == "" {
		t.Waiting = "no replica is available"
	}
	return t
}

// mergeHealth adds a replica's state and problems to t. The waypoint is live if
// any replica is, and connected to istiod only if all replicas are.
func mergeHealth(t *admin.Top, pod string, one *admin.Top) {
	if t.State != "LIVE" {
		t.State, t.Waiting = one.State, one.Waiting
	}
	if t.Control.Connected {
		t.Control = one.Control
		if !one.Control.Connected {
			t.Control.Error = "pod " + pod + ": " + cmp.Or(one.Control.Error, "not connected")
		}
	}
	for _, p := range one.Problems {
		if !slices.ContainsFunc(t.Problems, func(q problems.Problem) bool {
			return p.Kind == q.Kind && p.Reason == q.Reason && p.Affects == q.Affects
		}) {
			t.Problems = append(t.Problems, p)
		}
	}
}

// sample reads a replica's /top and adds the increase to the totals.
func (s *Set) sample(ctx context.Context, r *replica, tunnel *kubectl.Tunnel) error {
	r.sampling.Lock()
	defer r.sampling.Unlock()
	body, err := Fetch(ctx, "http://"+tunnel.Address+"/top")
	now := &admin.Top{}
	if err == nil {
		err = json.Unmarshal(body, now)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil {
		if r.tunnel != nil && ctx.Err() == nil {
			r.last = nil // See maintain.
		}
		return err
	}
	if r.last != nil {
		s.totals.add(r.last, now)
	}
	r.last = now
	return nil
}
