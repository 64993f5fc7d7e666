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
	echo := func(name, description string, conns, tunnelsPerConn, rate int) Scenario {
		return Scenario{
			Name:            name,
			Description:     "TCP echo with 500-byte messages, " + description,
			PortProtocol:    testmesh.TCP,
			Policy:          testmesh.AllowPolicyOptions{MatchPrincipal: true},
			HasFloor:        true,
			OfferedRate:     rate,
			OnlyInFullSuite: rate > 0,
			warmUp:          warmUpTCP,
			runLoad:         tcpEchoLoad(conns, tunnelsPerConn),
		}
	}
	return []Scenario{
		echo("l4", "closed loop, 2 connections × 50 tunnels", 2, 50, 0),
		echo("l4-5000", "open loop, 5,000 messages/s over 8 connections × 50 tunnels", 8, 50, 5000),
		{
			Name:         ScenarioEastWest,
			Description:  "the proxy is an east-west gateway; closed loop, 100 connections with one nested tunnel each, as waypoints open them",
			PortProtocol: testmesh.TCP,
			asGateway:    true,
			runLoad:      closedLoopLoad(100, 1),
		},
	}
}

// tcpEchoLoad returns a load that sends echo messages at the scenario's
// OfferedRate, or in a closed loop if that is zero.
func tcpEchoLoad(conns, tunnelsPerConn int) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		message := backend.EchoMessage()
		ts, err := load.OpenEchoTunnels(ctx, cs, tunnelsPerConn, message)
		if err != nil {
			return err
		}
		if rate := s.sample.OfferedRate; rate > 0 {
			return s.recordResult(load.RunOpenEchoLoop(ctx, ts, message, rate, s.measurementWindow()))
		}
		return s.recordResult(load.RunEchoLoop(ctx, ts, message, s.measurementWindow()))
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
	if err := t.Close(); err != nil || s.proxyOnlyCopiesBytes {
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
		return errors.New("the proxy allowed a client that no policy allows")
	}
	return nil
}
