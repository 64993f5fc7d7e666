package cluster

import (
	"errors"
	"iter"
	"slices"
)

// pingState tracks a connection after a liveness PING was sent on it. It is
// guarded by HTTP2Pool.mu.
type pingState struct {
	awaitingAck         bool // any received data counts as an ack
	bytesReadBeforePing int64
	ticks               int
}

// isResponseOverdue reports whether an upstream HTTP/2 connection has received
// no data for at least one second after the proxy sent a PING. The pool opens
// no new streams on a stalled connection.
func (p *pingState) isResponseOverdue() bool {
	return p.ticks >= livenessTicksPerSecond
}

// pingTimeoutInTimerTicks is how long a connection may stay unresponsive after
// a PING before it is closed, in ticks of the liveness check (250 ms each). It
// matches the 20 s that istiod sets for downstream HBONE connections.
const pingTimeoutInTimerTicks = 20 * livenessTicksPerSecond

var errPingTimeout = errors.New("peer did not respond to PING")

// trackDrainingLocked adds c to p.draining, or removes it if it is closed.
func (p *HTTP2Pool) trackDrainingLocked(key string, c *pooledHTTP2Conn) {
	select {
	case <-c.Done():
		delete(p.draining[key], c)
		if len(p.draining[key]) == 0 {
			delete(p.draining, key)
		}
	default:
		if p.draining[key] == nil {
			p.draining[key] = map[*pooledHTTP2Conn]bool{}
		}
		p.draining[key][c] = true
	}
}

// openConnsLocked yields the connections with the given key, including those
// that are draining.
func (p *HTTP2Pool) openConnsLocked(key string) iter.Seq[*pooledHTTP2Conn] {
	return func(yield func(*pooledHTTP2Conn) bool) {
		if g := p.groups[key]; g != nil {
			for _, c := range g.pooledConns {
				if !yield(c) {
					return
				}
			}
		}
		for c := range p.draining[key] {
			if !yield(c) {
				return
			}
		}
	}
}

// pingLocked sends a PING on c, unless one is outstanding.
func (p *HTTP2Pool) pingLocked(c *pooledHTTP2Conn) {
	if !c.pingState.awaitingAck {
		c.pingState = pingState{awaitingAck: true, bytesReadBeforePing: c.Stats().BytesRead}
		p.pinged = append(p.pinged, c)
		go c.Ping() // may wait for the output lock
	}
}

// pingConnGroup sends an HTTP/2 PING on each open connection with the given
// key. It returns the result of [HTTP2Pool.isStalled].
func (p *HTTP2Pool) pingConnGroup(key string) (stalled bool) {
	p.mu.Lock()
	for c := range p.openConnsLocked(key) {
		p.pingLocked(c)
	}
	p.mu.Unlock()
	return p.isStalled(key)
}

// isStalled reports whether all open connections for key are stalled. A
// connection is stalled if it has received no data for at least one second
// after the proxy sent a PING. The result is false if there are no connections
// for key.
func (p *HTTP2Pool) isStalled(key string) (stalled bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.openConnsLocked(key) {
		if !c.pingState.isResponseOverdue() {
			return false
		}
		stalled = true
	}
	return stalled
}

// drainingSweepTicks is the interval at which draining connections are checked
// for traffic. It is the PING interval that istiod sets for downstream HBONE
// connections.
const drainingSweepTicks = 10 * livenessTicksPerSecond

// pingQuietDrainingLocked sends a PING on each draining connection that has
// received nothing since the previous call. New requests use other connections,
// so their responses would hide that this one is dead.
func (p *HTTP2Pool) pingQuietDrainingLocked() {
	for _, conns := range p.draining {
		for c := range conns {
			read := c.Stats().BytesRead
			if read == c.bytesReadAtSweep {
				p.pingLocked(c)
			}
			c.bytesReadAtSweep = read
		}
	}
}

// closeConnsOnPingTimeout runs on every liveness tick and closes connections
// that have not responded to a PING within pingTimeoutInTimerTicks. Any
// received data counts as a response, because the acknowledgment may be queued
// behind a large download.
func (p *HTTP2Pool) closeConnsOnPingTimeout() {
	p.mu.Lock()
	p.ticks++
	if p.ticks%drainingSweepTicks == 0 {
		p.pingQuietDrainingLocked()
	}
	var timedOut []*pooledHTTP2Conn
	p.pinged = slices.DeleteFunc(p.pinged, func(c *pooledHTTP2Conn) bool {
		select {
		case <-c.Done():
			return true
		default:
		}
		switch {
		case c.Stats().BytesRead != c.pingState.bytesReadBeforePing:
			c.pingState = pingState{}
		case c.pingState.ticks >= pingTimeoutInTimerTicks:
			timedOut = append(timedOut, c)
		default:
			c.pingState.ticks++
			return false
		}
		return true
	})
	p.mu.Unlock()
	for _, c := range timedOut {
		c.Close(errPingTimeout)
	}
}
