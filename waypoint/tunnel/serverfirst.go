package tunnel

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
)

// A serverFirstDetector diagnoses a Service port that is configured as HTTP but
// serves a server-first protocol, such as MySQL or SMTP. Connections to such a
// port hang without any error. The proxy waits for the client to send a
// request, and the client waits for the server's greeting.
//
// The detector acts if a client has sent nothing for a while and the Service
// has never responded to a request. It then connects to an endpoint itself, to
// see whether the server sends a greeting. That test is needed because most
// silent clients have just opened a connection for later use, and their servers
// send nothing.
type serverFirstDetector struct {
	mu sync.Mutex
	// lastProbed maps a filter chain name to the time of its last probe. A time
	// in the future marks a server-first service.
	lastProbed map[string]time.Time
	// pruneAt is the size of lastProbed at which deleted chains are forgotten.
	pruneAt int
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

// watchSilentClient starts a check for a server-first protocol on the tunnel c,
// whose client has not sent data yet. If the client keeps waiting and the
// Service's server turns out to send a greeting, a failure is logged. For a
// Service that has already responded to HTTP requests, the method returns
// almost immediately.
func (d *serverFirstDetector) watchSilentClient(s *Server, c *tunneledConn, chain *compiled.Chain) {
	if chain == nil {
		return
	}
	upstream := s.HTTPProxy.Clusters.Get(chain.Name)
	if upstream == nil || diagnosis.HasClusterResponded(upstream) {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	at, now := d.lastProbed[chain.Name], time.Now()
	isServerFirst := at.After(now)
	if !isServerFirst && now.Sub(at) < reprobeInterval {
		return
	}
	if d.lastProbed == nil {
		d.lastProbed = map[string]time.Time{}
	}
	if !isServerFirst {
		d.forgetDeletedLocked(func(name string) bool { return s.HTTPProxy.Clusters.Get(name) != nil })
		d.lastProbed[chain.Name] = now
	}
	// Copy the attributes now, because a push may change them.
	r := newConnRecord(&c.connInfo, now)
	r.FilterChain = chain.Name
	time.AfterFunc(clientSilenceThreshold, func() {
		switch {
		case c.clientActive.Load():
			if !isServerFirst { // the next client may be silent
				d.recordProbe(r.FilterChain, time.Time{})
			}
			return
		case !isServerFirst && !upstreamSendsDataFirst(upstream):
			return
		}
		d.recordProbe(r.FilterChain, time.Now().Add(neverReprobeDelay))
		r.Duration = telemetry.MillisOf(time.Since(now))
		s.FailureLog.Diagnose(&diagnosis.Facts{Record: r, Cause: failures.ServerFirst})
	})
}

// forgetDeletedLocked removes the chains that no longer exist, each time that
// d.lastProbed has doubled.
func (d *serverFirstDetector) forgetDeletedLocked(exists func(chain string) bool) {
	if len(d.lastProbed) < d.pruneAt {
		return
	}
	maps.DeleteFunc(d.lastProbed, func(chain string, _ time.Time) bool { return !exists(chain) })
	d.pruneAt = 2*len(d.lastProbed) + 1
}

func (d *serverFirstDetector) recordProbe(chain string, at time.Time) {
	d.mu.Lock()
	d.lastProbed[chain] = at
	d.mu.Unlock()
}

// upstreamSendsDataFirst connects to an endpoint of upstream and reports
// whether it sends data before receiving any.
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
