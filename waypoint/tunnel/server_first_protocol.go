package tunnel

import (
	"context"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// A serverFirstDetector detects server-first protocols, such as MySQL and SMTP,
// on ports that are treated as HTTP. On such a port the proxy does not connect
// upstream until the client sends data, while the client waits for the server.
// The connection hangs, but no request fails.
//
// If a client has been silent for a while and the service has never responded
// to a request, the detector connects to an endpoint and waits for a greeting.
// Most silent clients have only opened a connection for later use, and their
// servers send nothing.
type serverFirstProtocolDetector struct {
	mu sync.Mutex
	// lastProbeTimeByChain maps a filter chain name to the time of its last
	// probe. A time in the future marks a server-first service.
	lastProbeTimeByFilterChain map[string]time.Time
}

const (
	// clientSilenceThreshold is how long a client must be silent before it is
	// suspected of waiting for the server.
	clientSilenceThreshold = 2 * time.Second
	// serverGreetingTimeout is how long a probe waits for the server's
	// greeting.
	serverGreetingTimeout = 2 * time.Second
	// reprobeInterval is how long a negative probe result is valid. A
	// server-first service is never probed again, because some servers count
	// aborted connections.
	reprobeInterval   = 10 * time.Minute
	neverReprobeDelay = 100 * 365 * 24 * time.Hour
)

// watchSilentClient starts monitoring the tunnel c, whose client has not sent
// data yet. It logs a failure if the client stays silent and the service is
// server-first. The cost is negligible for a service that has already responded
// to requests.
func (k *serverFirstProtocolDetector) watchSilentClient(s *Server, c *tunneledConn, chain *compiled.Chain) {
	if chain == nil {
		return
	}
	upstream := s.HTTPEnv.Clusters.Get(chain.Name)
	if upstream == nil || diagnosis.HasClusterResponded(upstream) {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	at, now := k.lastProbeTimeByFilterChain[chain.Name], time.Now()
	isServerFirst := at.After(now)
	if !isServerFirst && now.Sub(at) < reprobeInterval {
		return
	}
	if k.lastProbeTimeByFilterChain == nil {
		k.lastProbeTimeByFilterChain = map[string]time.Time{}
	}
	if !isServerFirst {
		k.lastProbeTimeByFilterChain[chain.Name] = now
	}
	// Copy the attributes now, because a push may change them.
	r := newConnTelemetryRecord(&c.connInfo, now)
	r.FilterChain = chain.Name
	time.AfterFunc(clientSilenceThreshold, func() {
		switch {
		case c.clientSentDataOrClosed.Load():
			if !isServerFirst { // the next client may be silent
				k.setLastProbeTime(chain.Name, time.Time{})
			}
			return
		case !isServerFirst && !upstreamSendsDataFirst(upstream):
			return
		}
		k.setLastProbeTime(chain.Name, time.Now().Add(neverReprobeDelay))
		r.Duration = telemetry.MillisOf(time.Since(now))
		s.FailureLog.Diagnose(&diagnosis.FailedRequestInfo{TelemetryRecord: r, Cause: failures.ServerFirst})
	})
}

func (k *serverFirstProtocolDetector) setLastProbeTime(chain string, at time.Time) {
	k.mu.Lock()
	k.lastProbeTimeByFilterChain[chain] = at
	k.mu.Unlock()
}

// probeServerFirst connects to an endpoint of upstream and reports whether it
// sends data before receiving any.
func upstreamSendsDataFirst(upstream *cluster.Cluster) bool {
	ctx, cancel := context.WithTimeout(context.Background(), serverGreetingTimeout)
	defer cancel()
	conn, err := upstream.Connect(ctx)
	if err != nil {
		return false // the first request reports the error
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	n, _ := conn.Read(make([]byte, 1)) // any error counts as no greeting
	return n > 0
}
