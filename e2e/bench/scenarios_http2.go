package bench

import (
	"context"
	"errors"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// ScenarioGRPC is the name of the gRPC benchmark scenario, which a performance
// target refers to.
const ScenarioGRPC = "grpc"

// http2Scenarios returns the benchmark scenarios that use HTTP/2 inside the
// tunnels.
func http2Scenarios() []Scenario {
	return []Scenario{
		{
			Name:         ScenarioGRPC,
			InShortSuite: true,
			Description:  "gRPC unary with messages of 100 bytes, 2 connections × 4 tunnels × 25 streams",
			PortProtocol: testmesh.HTTP2,
			Policy:       testmesh.AllowPolicyOptions{AllowedMethod: "POST"},
			warmUp:       warmUpHTTP2(newUnaryGRPCRequest, deniedHTTP2Request("GET")),
			runLoad:      http2StreamLoad(2, 4, 25, newUnaryGRPCRequest),
		},
		{
			Name:         "http2",
			Description:  "HTTP/2 GET requests, 2 connections × 4 tunnels × 25 streams",
			PortProtocol: testmesh.HTTP2,
			warmUp:       warmUpHTTP2(http2Get, deniedHTTP2Request("POST")),
			runLoad:      http2StreamLoad(2, 4, 25, http2Get),
		},
	}
}

// An http2RequestBuilder builds an HTTP/2 request for a load target.
type http2RequestBuilder func(load.Target) *load.HTTP2Request

func newUnaryGRPCRequest(t load.Target) *load.HTTP2Request {
	return t.NewUnaryGRPCRequest(backend.UnaryMethod, backend.GRPCMessageSize, backend.GRPCMessageSize)
}

func http2Get(t load.Target) *load.HTTP2Request { return t.HTTP2Get("/", backend.DefaultBodyLength) }

func deniedHTTP2Request(method string) http2RequestBuilder {
	return func(t load.Target) *load.HTTP2Request { return t.NewDeniedHTTP2Request(method, "/") }
}

func warmUpHTTP2(allowed, denied http2RequestBuilder) func(*scenarioRun, *load.Tunnel) error {
	return func(s *scenarioRun, t *load.Tunnel) error {
		c, m := t.StartHTTP2(), allowed(s.target)
		for range warmupRequestCount {
			if err := c.Do(m); err != nil {
				return err
			}
		}
		return errors.Join(c.Do(denied(s.target)), c.Close())
	}
}

func http2StreamLoad(
	conns, tunnelsPerConn, streamsPerTunnel int, allowed http2RequestBuilder,
) func(context.Context, *scenarioRun) error {
	return func(ctx context.Context, s *scenarioRun) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		m := allowed(s.target)
		http2Conns, err := load.OpenHTTP2Conns(ctx, cs, tunnelsPerConn, m)
		if err != nil {
			return err
		}
		return s.recordResult(load.RunHTTP2ClosedLoop(ctx, http2Conns, streamsPerTunnel, m, s.measurementWindow()))
	}
}
