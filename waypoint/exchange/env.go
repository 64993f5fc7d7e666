package exchange

import (
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/hbone"
	"github.com/gowaypoint/gowaypoint/waypoint/history"
	"github.com/gowaypoint/gowaypoint/waypoint/memory"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/recheck"
)

// Env is what all exchanges of a process share. Its fields are set before the first one.
type Env struct {
	Clusters *cluster.Manager
	// Peer finds the workload of an endpoint, nil if none is known. told is what its proxy says, if it was asked.
	LookupPeer func(ep *compiled.Endpoint, info *hbone.PeerInfo) *telemetry.Peer
	// RequestID makes a request id (a UUID).
	NewRequestID func() string
	// Gateways are the identities of those whose x-forwarded-for is believed; nil: everybody's.
	TrustedGateways compiled.IdentityPatterns
	// Enter makes the inside of a CONNECT that was routed to an internal listener, before the CONNECT is answered; nil: it would
	// lead nowhere. The Inside keeps nothing of x; it may keep a.
	NewTunnelHandler func(x *filter.Exchange, a *Admission, to *compiled.InternalListener) TunnelHandler
	// Draining: answers to HTTP/1.1 requests say Connection: close, and an HTTP/2 connection gets GOAWAY with its next request.
	Draining atomic.Bool
	// DrainTime is how long a request may continue after a push has changed one of
	// its guards. If it is zero, Istio's default of 45 seconds applies.
	DrainTime time.Duration
	Logger    *slog.Logger
	Stats     Stats
	// Budget bounds long heads and what filters make exchanges hold of bodies, together with what waits to be read; nil: nothing does.
	Budget *h2.Budget
	// Room tells whether there is memory for one more request; nil: there always is.
	MemoryGate *memory.WorkKind
	// Routes count requests by route while somebody looks; nil: never.
	RouteMetrics *metrics.Routes
	// History records the traffic of each Service. It may be nil.
	History *history.Recorder
	// Failures are told of requests that fail; nil: nobody is.
	FailureLog *diagnosis.Log
	// Tap shows requests as they end; nil: to nobody.
	Tap *tap.Tap

	date            dateCache
	pool            exchangePool
	tunnelSnapshots recheck.SnapshotCache
}

// Inside is what a tunnel leads into.
type TunnelHandler interface {
	// Serve takes over the tunnel's bytes, once the CONNECT has been answered. It returns when the tunnel is over, or has given its
	// goroutine back.
	Serve(t message.Conn)
}

// Stats count what exchanges do, over all chains.
type Stats struct {
	Requests        atomic.Uint64
	Active          atomic.Int64
	LocalReplies    atomic.Uint64
	Malformed       atomic.Uint64
	DownstreamReset atomic.Uint64
	Retries         atomic.Uint64
	Mirrors         atomic.Uint64
	MirrorsLeftOut  atomic.Uint64 // WebSockets, and where there is no such cluster
	Refused         atomic.Uint64 // answered 500 because the chain or route is refused
}
