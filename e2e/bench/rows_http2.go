package bench

import (
	"context"
	"errors"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// RowGRPC is the row that a limit is set for.
const RowGRPC = "grpc"

// http2Rows speak HTTP/2 inside the tunnels.
func http2Rows() []Row {
	return []Row{
		{
			Name: RowGRPC, Short: true, What: "gRPC unary with messages of 100 bytes, 2 connections × 4 tunnels × 25 streams",
			Port: testmesh.HTTP2, Policy: testmesh.Policy{Method: "POST"},
			warm: warmHTTP2(unary, refused("GET")), run: streams(2, 4, 25, unary),
		},
		{
			Name: "http2", What: "GET in HTTP/2 inside the tunnel, 2 connections × 4 tunnels × 25 streams", Extra: true,
			Port: testmesh.HTTP2, warm: warmHTTP2(http2Get, refused("POST")), run: streams(2, 4, 25, http2Get),
		},
	}
}

// message makes a message for a target.
type message func(load.Target) *load.Message

func unary(t load.Target) *load.Message {
	return t.Unary(backend.Unary, backend.MessageSize, backend.MessageSize)
}

func http2Get(t load.Target) *load.Message { return t.HTTP2Get("/", backend.BodyLength) }

func refused(method string) message {
	return func(t load.Target) *load.Message { return t.HTTP2Refused(method, "/") }
}

func warmHTTP2(usual, refused message) func(*session, *load.Tunnel) error {
	return func(s *session, t *load.Tunnel) error {
		c, m := t.HTTP2(), usual(s.target)
		for range warmRequests {
			if err := c.Do(m); err != nil {
				return err
			}
		}
		return errors.Join(c.Do(refused(s.target)), c.Close())
	}
}

func streams(conns, tunnels, each int, usual message) func(context.Context, *session) error {
	return func(ctx context.Context, s *session) error {
		cs, err := s.dial(ctx, conns)
		if err != nil {
			return err
		}
		m := usual(s.target)
		inners, err := load.Inners(ctx, cs, tunnels, m)
		if err != nil {
			return err
		}
		return s.take(load.Streams(ctx, inners, each, m, s.window()))
	}
}
