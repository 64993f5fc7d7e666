package bench

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// These are the names of the high-latency scenarios that performance targets
// refer to.
const (
	ScenarioHighLatencyUpload   = "far-up"
	ScenarioHighLatencyDownload = "far-down"
)

const (
	highLatencyBodyBytes = 50_000_000
	linkDelay            = 10 * time.Millisecond // one-way delay
	linkBytesPerSecond   = 125e6                 // bytes per second (1 Gbit/s)
)

// highLatencyScenarios returns the benchmark scenarios whose client has a 20 ms
// round trip to the proxy. For comparison, each transfer is repeated over the
// same link directly to the pod, without a waypoint. Each body uses a new
// connection, whose flow-control windows must grow first.
func highLatencyScenarios() []Scenario {
	format := fmt.Sprintf("a body of %d MB %%s over a 1 Gbit/s link with a 20 ms round trip, on a new connection",
		highLatencyBodyBytes/1_000_000)
	return append([]Scenario{
		{
			Name:         ScenarioHighLatencyUpload,
			Description:  fmt.Sprintf(format, "from the client"),
			InShortSuite: true,
			Policy:       testmesh.AllowPolicyOptions{AllowedMethod: "POST"},
			warmUp:       warmUpWithUploads,
			runLoad: highLatencyTransfer(func(t load.Target) *load.Request {
				return t.NewUploadRequest(highLatencyBodyBytes)
			}),
		},
		{
			Name:         ScenarioHighLatencyDownload,
			Description:  fmt.Sprintf(format, "to the client"),
			InShortSuite: true,
			runLoad: highLatencyTransfer(func(t load.Target) *load.Request {
				return t.NewGetRequest(fmt.Sprintf("/bytes/%d", highLatencyBodyBytes), highLatencyBodyBytes)
			}),
		},
	}, distantEndpointScenarios()...)
}

func highLatencyTransfer(request func(load.Target) *load.Request) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) (err error) {
		r := request(s.target)
		if s.sample.HighLatencyTransferSeconds, err = s.timeHighLatencyRequest(ctx, s.target, r); err != nil {
			return err
		}
		s.sample.TransferWithoutProxySeconds, err = s.timeHighLatencyRequest(ctx, s.podTarget(), r)
		return err
	}
}

// podTarget returns the target that reaches the pod without a waypoint.
func (s *scenarioRun) podTarget() load.Target {
	pod := s.lab.loopbackAddr(2)
	direct := s.target
	direct.Addr = netip.AddrPortFrom(pod, testmesh.HBONEPort).String()
	direct.ConnectAuthority = netip.AddrPortFrom(pod, testmesh.ServicePort).String()
	// The backend accepts only the waypoint.
	direct.TLS = s.lab.waypointIdentity.TLSConfig(s.lab.podIdentity.SPIFFE)
	return direct
}

// timeHighLatencyRequest sends r to the target over a simulated high-latency
// link and returns the time the request took, in seconds.
func (s *scenarioRun) timeHighLatencyRequest(
	ctx context.Context, to load.Target, r *load.Request,
) (seconds float64, err error) {
	link, err := load.NewDelayedLink(netip.AddrPortFrom(s.lab.loopbackAddr(1), 0).String(), to.Addr, linkDelay,
		linkBytesPerSecond)
	if err != nil {
		return 0, err
	}
	defer link.Close()
	to.Addr = link.Addr()
	return timeRequest(ctx, to, r)
}

// timeRequest returns how many seconds r takes on a new connection.
func timeRequest(ctx context.Context, to load.Target, r *load.Request) (seconds float64, err error) {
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
