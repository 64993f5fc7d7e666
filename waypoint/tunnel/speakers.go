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
type speakers struct {
	mu    sync.Mutex
	asked map[string]time.Time // when, by filter chain; in the far future: it speaks first
}

const (
	// silence is after how long a client may be waiting for the server.
	silence = 2 * time.Second
	// greeting is how long a server that speaks first may take for it.
	greeting = 2 * time.Second
	// askAgain is how long the answer counts that a server does not speak first. One that does is not asked again: some count connections that come to nothing.
	askAgain = 10 * time.Minute
	forGood  = 100 * 365 * 24 * time.Hour
)

// watch looks after a client that has not said anything yet. One that asks a service which has answered requests costs next to nothing.
func (k *speakers) watch(s *Server, c *inner, chain *compiled.Chain) {
	if chain == nil {
		return
	}
	to := s.Exchange.Clusters.Get(chain.Name)
	if to == nil || diagnosis.Answers(to) {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	at, now := k.asked[chain.Name], time.Now()
	speaksFirst := at.After(now)
	if !speaksFirst && now.Sub(at) < askAgain {
		return
	}
	if k.asked == nil {
		k.asked = map[string]time.Time{}
	}
	if !speaksFirst {
		k.asked[chain.Name] = now
	}
	r := recordOf(&c.info, now) // a push may change what is known of the connection
	r.FilterChain = chain.Name
	time.AfterFunc(silence, func() {
		switch {
		case c.spoke.Load():
			if !speaksFirst { // the next client may be a silent one
				k.note(chain.Name, time.Time{})
			}
			return
		case !speaksFirst && !speaks(to):
			return
		}
		k.note(chain.Name, time.Now().Add(forGood))
		r.Duration = telemetry.Took(time.Since(now))
		s.Failures.Diagnose(&diagnosis.Case{Record: r, Cause: failures.ServerFirst})
	})
}

func (k *speakers) note(chain string, at time.Time) {
	k.mu.Lock()
	k.asked[chain] = at
	k.mu.Unlock()
}

// speaks tells whether an endpoint says something before it is asked.
func speaks(to *cluster.Cluster) bool {
	ctx, cancel := context.WithTimeout(context.Background(), greeting)
	defer cancel()
	conn, err := to.Connect(ctx)
	if err != nil {
		return false // the first request will tell why
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	n, _ := conn.Read(make([]byte, 1)) // without a byte it says nothing, for whatever reason
	return n > 0
}
