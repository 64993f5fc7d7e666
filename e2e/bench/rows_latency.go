package bench

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// Names of the high-latency rows that targets refer to.
const (
	RowDistantUpload   = "far-up"
	RowDistantDownload = "far-down"
)

const (
	linkBodySize = 50_000_000
	linkDelay    = 10 * time.Millisecond // one-way delay
	linkRate     = 125e6                 // bytes per second (1 Gbit/s)
)

// highLatencyRows returns the rows whose client has a 20 ms round trip to the
// proxy. For comparison, each transfer is repeated over the same link directly
// to the pod, without a waypoint. Each body uses a new connection, whose
// flow-control windows must grow first.
func highLatencyRows() []Row {
	what := fmt.Sprintf("a body of %d MB %%s over a 1 Gbit/s link with a 20 ms round trip, on a new connection",
		linkBodySize/1_000_000)
	return []Row{
		{
			Name: RowDistantUpload, Description: fmt.Sprintf(what, "from the client"), InShortSet: true,
			Policy: testmesh.Policy{Method: "POST"}, warmUp: warmUpload,
			run: transferOverLink(func(t load.Target) *load.Request { return t.Upload(linkBodySize) }),
		},
		{
			Name: RowDistantDownload, Description: fmt.Sprintf(what, "to the client"), InShortSet: true,
			run: transferOverLink(func(t load.Target) *load.Request {
				return t.Get(fmt.Sprintf("/bytes/%d", linkBodySize), linkBodySize)
			}),
		},
	}
}

func transferOverLink(request func(load.Target) *load.Request) func(context.Context, *measurement) error {
	return func(ctx context.Context, s *measurement) (err error) {
		r := request(s.target)
		if s.sample.TransferSeconds, err = s.timeOverLink(ctx, s.target, r); err != nil {
			return err
		}
		pod, direct := s.lab.hostAddr(2), s.target
		direct.Addr, direct.Authority = netip.AddrPortFrom(pod, testmesh.HBONEPort).String(),
			netip.AddrPortFrom(pod, testmesh.ServicePort).String()
		// The backend accepts only the waypoint.
		direct.TLS = s.lab.waypoint.TLSConfig(s.lab.pod.SPIFFE)
		s.sample.DirectTransferSeconds, err = s.timeOverLink(ctx, direct, r)
		return err
	}
}

// timeOverLink sends r to the target over a simulated high-latency link and
// returns the time the request took, in seconds.
func (s *measurement) timeOverLink(ctx context.Context, to load.Target, r *load.Request) (seconds float64, err error) {
	link, err := load.NewLink(netip.AddrPortFrom(s.lab.hostAddr(1), 0).String(), to.Addr, linkDelay, linkRate)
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
	t, err := c.OpenTunnel()
	if err != nil {
		return 0, err
	}
	stop := context.AfterFunc(ctx, t.Reset)
	defer stop()
	began := time.Now()
	err = t.Do(r)
	return time.Since(began).Seconds(), err
}
