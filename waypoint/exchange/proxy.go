package exchange

import (
	"log/slog"
	"net/netip"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/proxysetting"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/limits/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
	"github.com/gowaypoint/gowaypoint/waypoint/status/history"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// Proxy holds the dependencies and state that all HTTP requests of the process
// share. Its fields must be set before the first request.
type Proxy struct {
	Clusters *cluster.Manager
	// LookupPeer returns the workload of ep, or nil if it is unknown. info is
	// the metadata that the endpoint's proxy sent in its CONNECT response, and
	// may be nil.
	LookupPeer func(ep *compiled.Endpoint, info *hbone.PeerInfo) *telemetry.Peer
	// NewRequestID returns a new request ID, which is a UUID.
	NewRequestID func() string
	// KeepEscapedSlashes lists the Services whose backends keep "%2F" inside a segment.
	KeepEscapedSlashes []proxysetting.Service
	// LookupClient returns the workload that has the given address and identity, or nil
	// if it is unknown. The field may be nil.
	LookupClient func(addr netip.Addr, identity string) *telemetry.Peer
	// gateways is set by SetTrustedGateways.
	gateways atomic.Pointer[compiled.IdentityPatterns]
	// NewTunnelHandler returns the handler for a CONNECT request that was
	// routed to an internal listener, or nil if the tunnel has no destination.
	// It is called before the response is sent. The handler may retain a but no
	// part of x.
	NewTunnelHandler func(x *filter.Exchange, a *TunnelAuthzState, to *compiled.InternalListener) TunnelHandler
	// If Draining is true, HTTP/1.1 responses include "Connection: close", and
	// an HTTP/2 connection receives a GOAWAY with its next request.
	Draining atomic.Bool
	// DrainTime is how long a request may continue after a push has changed one
	// of its guards. If it is zero, Istio's default of 45 seconds applies.
	DrainTime time.Duration
	Logger    *slog.Logger
	Stats     Stats
	// MemoryBudget limits the total memory of large headers, of bodies buffered
	// for filters and of unread received data. If it is nil, there is no limit.
	MemoryBudget *h2.MemoryBudget
	// Admit reports whether there is enough memory for another request of a
	// client that has ofClient in flight. If it is nil, all are admitted.
	Admit func(ofClient int64) bool
	// IsLightClient reports whether such a client may open HTTP/2 streams while
	// too much unread data is in memory. If it is nil, none may.
	IsLightClient func(ofClient int64) bool
	// RetryBudget limits the memory of bodies that are kept for retries, and of
	// mirrored requests. If it is nil, there is no limit.
	RetryBudget *memory.RetryBudget
	// RouteMetrics counts requests by route while the counts are being watched.
	// It may be nil.
	RouteMetrics *metrics.Routes
	// TrafficHistory records the traffic of each Service. It may be nil.
	TrafficHistory *history.Recorder
	// FailureLog receives the requests that fail. It may be nil.
	FailureLog *diagnosis.Log
	// Tap streams finished requests to live watchers. It may be nil.
	Tap *tap.Tap

	date     dateHeaderCache
	pool     exchangePool
	usage    clientUsage
	connects recheck.ConnectCache
}

// A TunnelHandler serves the traffic inside a CONNECT tunnel.
type TunnelHandler interface {
	// Serve takes over the tunnel after the response to CONNECT has been sent.
	// It returns when the tunnel is closed or has been suspended.
	Serve(t message.TransportConn)
}

// Stats holds request counters, summed over all filter chains.
type Stats struct {
	Requests        atomic.Uint64
	Active          atomic.Int64
	LocalReplies    atomic.Uint64
	Malformed       atomic.Uint64
	DownstreamReset atomic.Uint64
	Retries         atomic.Uint64
	// BodiesTooLarge and BodiesWithoutMemory count the requests that lost the
	// retries of their policy because their body could not be kept.
	BodiesTooLarge      atomic.Uint64
	BodiesWithoutMemory atomic.Uint64
	Mirrors             atomic.Uint64
	// MirrorsLeftOut counts mirrors that were skipped for an upgrade, for a
	// missing or unsupported cluster, or for lack of memory.
	MirrorsLeftOut atomic.Uint64
	// Refused counts requests that failed closed with a 500 because of
	// unsupported configuration.
	Refused atomic.Uint64
}
