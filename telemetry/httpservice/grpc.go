package httpservice

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
)

// GRPC is a connection to a collector that speaks gRPC. It is there as soon as it is used, and dials again within [LongestRetry].
type GRPC struct {
	*grpc.ClientConn
	lastConn atomic.Pointer[net.Conn]
}

// NewGRPC makes one that dials nothing yet.
func NewGRPC(authority string, dial Dialer) (*GRPC, error) {
	g := &GRPC{}
	var err error
	g.ClientConn, err = grpc.NewClient("passthrough:///collector",
		grpc.WithTransportCredentials(insecure.NewCredentials()), // TLS is the dialer's
		grpc.WithAuthority(authority),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			c, err := dial(ctx)
			if err == nil {
				g.lastConn.Store(&c)
			}
			return c, err
		}),
		grpc.WithNoProxy(),
		// By itself gRPC would wait up to two minutes before it looks whether a collector is back.
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: DefaultTimeout, Backoff: backoff.Config{
			BaseDelay: FirstRetry, Multiplier: 2, Jitter: 0.2, MaxDelay: LongestRetry,
		}}),
	)
	return g, err
}

// Remote is a collector that a configuration names by a GrpcService. Its connection is made when it is needed, and again after Close. One goroutine uses it.
type Remote struct {
	Headers metadata.MD
	Timeout time.Duration // of one request

	authority string
	dial      Dialer
	conn      *GRPC // nil: none
}

// NewRemote finds its way from a GrpcService. The error names the field.
func NewRemote(s *corev3.GrpcService, o Options) (*Remote, error) {
	e := s.GetEnvoyGrpc()
	switch {
	case e == nil:
		return nil, errors.New("google_grpc is not supported; use envoy_grpc")
	case o.Dial == nil:
		return nil, errNoDialer
	}
	dial, err := o.Dial(e.GetClusterName())
	if err != nil {
		return nil, fmt.Errorf("envoy_grpc.cluster_name %q: %w", e.GetClusterName(), err)
	}
	r := &Remote{
		Headers: metadata.MD{}, Timeout: cmp.Or(max(s.GetTimeout().AsDuration(), 0), o.Timeout, DefaultTimeout),
		authority: cmp.Or(e.GetAuthority(), Host(e.GetClusterName())), dial: dial,
	}
	for _, h := range s.GetInitialMetadata() {
		if err := addHeader(h, o, func(name, value string) { r.Headers.Append(name, value) }); err != nil {
			return nil, fmt.Errorf("initial_metadata%w", err)
		}
	}
	return r, nil
}

// Conn returns the connection.
func (r *Remote) Conn() (*GRPC, error) {
	var err error
	if r.conn == nil {
		r.conn, err = NewGRPC(r.authority, r.dial)
	}
	return r.conn, err
}

// Close ends the connection, on which nothing is any more.
func (r *Remote) Close() {
	if r.conn != nil {
		_ = r.conn.Close()
		r.conn = nil
	}
}

// Renew is for a collector that has not answered in time: it may never. The next call takes a new connection, perhaps to another endpoint.
func (g *GRPC) Renew() {
	if c := g.lastConn.Swap(nil); c != nil {
		_ = (*c).Close() // it fails if it is closed already
	}
}
