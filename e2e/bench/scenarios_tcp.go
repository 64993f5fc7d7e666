package bench

import (
	"context"
	"errors"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// tcpScenarios returns the benchmark scenarios that use a plain TCP port. Their
// cost is the lower bound for the HTTP scenarios with the same number of
// tunnels, because the same bytes pass through the same tunnels without being
// parsed.
func tcpScenarios() []Scenario {
	row := func(name, description string, run func(context.Context, *scenarioRun) error) Scenario {
		return Scenario{
			Name: name, Description: "TCP echo with 500-byte messages, " + description, PortProtocol: testmesh.TCP,
			Policy: testmesh.Policy{MatchPrincipal: true},
			warmUp: warmUpTCP, runLoad: run,
		}
	}
	return []Scenario{
		row("l4", "closed loop, 2 connections × 50 tunnels", tcpEchoLoad(2, 50, load.RunEchoLoop)),
		row("l4-4x99", "closed loop, 4 connections × 99 tunnels", tcpEchoLoad(4, 99, load.RunEchoLoop)),
		row("l4-5000", "open loop, 5,000 messages/s over 8 connections × 50 tunnels",
			tcpEchoLoad(8, 50,
				func(
					ctx context.Context, ts []*load.Tunnel, message []byte, w load.MeasurementWindow,
				) (*load.Result, error) {
					return load.RunOpenEchoLoop(ctx, ts, message, 5000, w)
				})),
	}
}

func tcpEchoLoad(
	conns, each int, send func(context.Context, []*load.Tunnel, []byte, load.MeasurementWindow) (*load.Result, error),
) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		message := backend.EchoMessage()
		ts, err := load.OpenEchoTunnels(ctx, cs, each, message)
		if err != nil {
			return err
		}
		return s.recordResult(send(ctx, ts, message, s.measurementWindow()))
	}
}

// warmUpTCP warms up the proxy with echo messages and verifies that an
// unauthorized client is denied. That client may succeed in opening a tunnel,
// because Envoy evaluates the policy only when the first bytes arrive.
func warmUpTCP(s *scenarioRun, t *load.Tunnel) error {
	message := backend.EchoMessage()
	for range warmupRequestCount {
		if err := t.Echo(message); err != nil {
			return err
		}
	}
	if err := t.Close(); err != nil {
		return err
	}
	target := s.target
	target.TLS = s.lab.deniedClientIdentity.TLSConfig(s.lab.waypointIdentity.SPIFFE)
	c, err := load.Dial(context.Background(), target)
	if err != nil {
		return err
	}
	defer c.Close()
	if t, err := c.OpenTunnel(); err == nil && t.Echo(message) == nil {
		return errors.New("a client that no policy names was served")
	}
	return nil
}
