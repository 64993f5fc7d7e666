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

	"github.com/gowaypoint/gowaypoint/internal/shared/configwarning"
)

// GRPC is a gRPC client connection to a collector. It connects on first use.
// After a failure it reconnects with a backoff of at most [LongestRetry].
type GRPC struct {
	*grpc.ClientConn
	latestCollectorConn atomic.Pointer[net.Conn]
}

// NewGRPC returns a client connection that uses dial to connect and sends
// authority as the :authority header. It does not connect until the first call.
func NewGRPC(authority string, dial Dialer) (*GRPC, error) {
	g := &GRPC{}
	var err error
	g.ClientConn, err = grpc.NewClient("passthrough:///collector",
		grpc.WithTransportCredentials(insecure.NewCredentials()), // the dialer handles TLS
		grpc.WithAuthority(authority),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			c, err := dial(ctx)
			if err == nil {
				g.latestCollectorConn.Store(&c)
			}
			return c, err
		}),
		grpc.WithNoProxy(),
		// With its default backoff, gRPC would wait up to two minutes before
		// reconnecting to a collector.
		grpc.WithConnectParams(grpc.ConnectParams{
			MinConnectTimeout: DefaultTimeout,
			Backoff: backoff.Config{
				BaseDelay:  FirstRetry,
				Multiplier: 2,
				Jitter:     0.2,
				MaxDelay:   LongestRetry,
			},
		}),
	)
	return g, err
}

// A Remote manages the gRPC connection to a trace or log collector that an
// Envoy GrpcService describes. The connection is created on demand, including
// after [Remote.Close]. It is not safe for concurrent use.
type Remote struct {
	Headers metadata.MD
	Timeout time.Duration // time limit for one request

	authority string
	dial      Dialer
	conn      *GRPC // nil if not connected
}

// NewRemote returns a Remote for the collector that s specifies. Only
// envoy_grpc is supported. An error names the invalid field.
func NewRemote(s *corev3.GrpcService, o Options) (*Remote, error) {
	e := s.GetEnvoyGrpc()
	switch {
	case e == nil:
		return nil, errors.New("google_grpc " + configwarning.IsUnsupported + "; use envoy_grpc")
	case o.Dial == nil:
		return nil, errNoDialer
	}
	dial, err := o.Dial(e.GetClusterName())
	if err != nil {
		return nil, fmt.Errorf("envoy_grpc.cluster_name %q: %w", e.GetClusterName(), err)
	}
	r := &Remote{
		Headers:   metadata.MD{},
		Timeout:   cmp.Or(max(s.GetTimeout().AsDuration(), 0), o.Timeout, DefaultTimeout),
		authority: cmp.Or(e.GetAuthority(), Host(e.GetClusterName())),
		dial:      dial,
	}
	for _, h := range s.GetInitialMetadata() {
		if err := addConfiguredHeader(h, o, func(name, value string) { r.Headers.Append(name, value) }); err != nil {
			return nil, fmt.Errorf("initial_metadata%w", err)
		}
	}
	return r, nil
}

// Conn returns the gRPC connection to the collector, and creates it if
// necessary.
func (r *Remote) Conn() (*GRPC, error) {
	var err error
	if r.conn == nil {
		r.conn, err = NewGRPC(r.authority, r.dial)
	}
	return r.conn, err
}

// Close closes the connection, if there is one. No calls may be in flight on
// it.
func (r *Remote) Close() {
	if r.conn != nil {
		_ = r.conn.Close()
		r.conn = nil
	}
}

// Renew closes the current transport connection, so that the next call dials
// again and may reach another endpoint. Call it after a timeout, because the
// collector may never respond on that connection.
func (g *GRPC) Renew() {
	if c := g.latestCollectorConn.Swap(nil); c != nil {
		_ = (*c).Close() // fails only if already closed
	}
}
