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

// speakers find out about servers that speak first, as those of MySQL and SMTP, on ports that count as HTTP. Nothing is sent to an endpoint there before the client
// has said something, and the client waits for the server: both are silent, and no request ever fails.
//
// So when a client has said nothing for a while, and the service has never answered a request, the waypoint connects to an endpoint itself and listens. Most such
// clients only keep a connection for later, and their servers say nothing either.
type serverFirstDetector struct {
	mu        sync.Mutex
	lastProbe map[string]time.Time // when, by filter chain; in the far future: it speaks first
}

const (
	// silence is after how long a client may be waiting for the server.
	clientSilenceThreshold = 2 * time.Second
	// greeting is how long a server that speaks first may take for it.
	greetingTimeout = 2 * time.Second
	// askAgain is how long the answer counts that a server does not speak first. One that does is not asked again: some count connections that come to nothing.
	reprobeInterval = 10 * time.Minute
	neverReprobe    = 100 * 365 * 24 * time.Hour
)

// watch looks after a client that has not said anything yet. One that asks a service which has answered requests costs next to nothing.
func (k *serverFirstDetector) watch(s *Server, c *tunneledConn, chain *compiled.Chain) {
	if chain == nil {
		return
	}
	upstream := s.Exchange.Clusters.Get(chain.Name)
	if upstream == nil || diagnosis.HasResponded(upstream) {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	at, now := k.lastProbe[chain.Name], time.Now()
	isServerFirst := at.After(now)
	if !isServerFirst && now.Sub(at) < reprobeInterval {
		return
	}
	if k.lastProbe == nil {
		k.lastProbe = map[string]time.Time{}
	}
	if !isServerFirst {
		k.lastProbe[chain.Name] = now
	}
	r := newConnRecord(&c.info, now) // a push may change what is known of the connection
	r.FilterChain = chain.Name
	time.AfterFunc(clientSilenceThreshold, func() {
		switch {
		case c.clientActive.Load():
			if !isServerFirst { // the next client may be a silent one
				k.setLastProbe(chain.Name, time.Time{})
			}
			return
		case !isServerFirst && !probeServerFirst(upstream):
			return
		}
		k.setLastProbe(chain.Name, time.Now().Add(neverReprobe))
		r.Duration = telemetry.Took(time.Since(now))
		s.FailureLog.Diagnose(&diagnosis.Case{Record: r, Cause: failures.ServerFirst})
	})
}

func (k *serverFirstDetector) setLastProbe(chain string, at time.Time) {
	k.mu.Lock()
	k.lastProbe[chain] = at
	k.mu.Unlock()
}

// speaks tells whether an endpoint says something before it is asked.
func probeServerFirst(upstream *cluster.Cluster) bool {
	ctx, cancel := context.WithTimeout(context.Background(), greetingTimeout)
	defer cancel()
	conn, err := upstream.Connect(ctx)
	if err != nil {
		return false // the first request will tell why
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	n, _ := conn.Read(make([]byte, 1)) // without a byte it says nothing, for whatever reason
	return n > 0
}
