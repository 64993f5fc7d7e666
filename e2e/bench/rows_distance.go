package bench

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// Rows that a limit is set for.
const (
	RowFarUp   = "far-up"
	RowFarDown = "far-down"
)

const (
	farBody  = 50_000_000
	farDelay = 10 * time.Millisecond // one way
	farRate  = 125e6                 // bytes per second: 1 Gbit/s
)

// distanceRows have a client that is 20 ms away and back from the proxy, and for comparison just as far from the pod, with no waypoint between them. Each body
// goes over a connection of its own, whose windows have to grow first.
func distanceRows() []Row {
	what := fmt.Sprintf("a body of %d MB %%s over a 1 Gbit/s link with a 20 ms round trip, on a new connection", farBody/1_000_000)
	return []Row{
		{
			Name: RowFarUp, What: fmt.Sprintf(what, "from the client"), Short: true, Policy: testmesh.Policy{Method: "POST"}, warm: warmUpload,
			run: overDistance(func(t load.Target) *load.Request { return t.Upload(farBody) }),
		},
		{
			Name: RowFarDown, What: fmt.Sprintf(what, "to the client"), Short: true,
			run: overDistance(func(t load.Target) *load.Request { return t.Get(fmt.Sprintf("/bytes/%d", farBody), farBody) }),
		},
	}
}

func overDistance(request func(load.Target) *load.Request) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) (err error) {
		r := request(s.target)
		if s.sample.FarSeconds, err = s.far(ctx, s.target, r); err != nil {
			return err
		}
		pod, direct := s.lab.network(2), s.target
		direct.Addr, direct.Authority = netip.AddrPortFrom(pod, testmesh.HBONEPort).String(), netip.AddrPortFrom(pod, testmesh.ServicePort).String()
		direct.TLS = s.lab.waypoint.TLS(s.lab.pod.SPIFFE) // the pod's node takes connections of the waypoint only
		s.sample.DirectSeconds, err = s.far(ctx, direct, r)
		return err
	}
}

// far returns how long a request takes over the distance.
func (s *session) far(ctx context.Context, to load.Target, r *load.Request) (seconds float64, err error) {
	link, err := load.NewLink(netip.AddrPortFrom(s.lab.network(1), 0).String(), to.Addr, farDelay, farRate)
	if err != nil {
		return 0, err
	}
	defer link.Close()
	to.Addr = link.Addr()
	c, err := load.Dial(ctx, to)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	t, err := c.Tunnel()
	if err != nil {
		return 0, err
	}
	stop := context.AfterFunc(ctx, t.Reset)
	defer stop()
	began := time.Now()
	err = t.Do(r)
	return time.Since(began).Seconds(), err
}
