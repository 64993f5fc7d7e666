package cluster

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// maxStreams is how many streams a pool puts on one connection: what Envoy and ztunnel do, and what both advertise at least.
const maxStreamsPerConn = 100

// Pool shares HTTP/2 connections by key. A connection whose output is blocked, that has maxStreams streams, or that got a GOAWAY
// takes no new stream; when none is left another is dialled, once for all who wait, and never under the lock.
type Pool struct {
	manager *Manager

	// most is how many groups there may be before a new one ends one that is idle; 0: any number.
	maxGroups int

	mu          sync.Mutex
	groups      map[string]*connGroup
	pingedConns []*poolConn // connections whose answer to a PING is waited for
	closed      bool
}

type connGroup struct {
	conns        []*poolConn
	pendingDials int // connections being made
	waiters      []chan struct{}
}

type poolConn struct {
	*h2.Conn
	streamsOpened uint32 // streams so far
	cfg           poolConfig
	resets        resetTracker
	pingState     pingState
	link          *telemetry.Link
}

// maxWear is how many more streams than have completed may be reset on a connection before it takes no new ones. Peers close a
// connection on which too many are (CVE-2023-44487; Envoy and this proxy: 500), and with it the requests of everybody: a client that
// gives up all the time must not get that far on a connection that it shares. The streams that are open then may be reset besides.
const maxResetDebt = 200

// wear estimates the peer's own count of our resets on a connection: each reset adds one to it, and each stream that completes takes one off, as on
// our side.
type resetTracker struct {
	resets, completed int64 // as of the last look
	debt              int64
	retired           bool // over maxWear: the connection ends with the streams that it has
}

// over takes new totals and tells whether there were too many resets.
func (w *resetTracker) updateAndCheck(resets, completed int64) bool {
	w.debt = max(0, w.debt+resets-w.resets-(completed-w.completed))
	w.resets, w.completed = resets, completed
	return w.debt > maxResetDebt
}

// worn tells whether the connection has had too many resets, and then lets it end.
func (c *poolConn) retireIfTooManyResets(active int) bool {
	if c.resets.retired {
		return true
	}
	resets, ended := c.Stats().ResetsSent, int64(c.streamsOpened)-int64(active)
	if c.resets.updateAndCheck(resets, max(ended, resets)-resets) {
		c.resets.retired = true
		go c.Shutdown(drainGrace) // takes it out of the pool, whose lock is held here
	}
	return c.resets.retired
}

// full tells whether the connection has had as many streams as it may.
func (c *poolConn) reachedMaxRequests() bool {
	return c.cfg.maxRequests > 0 && c.streamsOpened >= c.cfg.maxRequests
}

// open opens a stream. With its last one the connection ends.
func (c *poolConn) openStream() (*h2.Stream, error) {
	s, err := c.Open()
	if err == nil {
		c.streamsOpened++
		if c.reachedMaxRequests() {
			go c.Shutdown(0) // as in worn
		}
	}
	return s, err
}

// poolConfig is what a connection is made with.
type poolConfig struct {
	http2         compiled.HTTP2Settings
	headerOptions compiled.UpstreamHeaderOptions
	idleTimeout   time.Duration
	maxRequests   uint32
	maxAge        time.Duration // 0: none
	onClose       func()
	newLink       func(message.Conn) *telemetry.Link // nil: nobody asks about the connection
}

// streamLimit returns how many concurrent streams a connection may carry. The
// cluster's max_concurrent_streams can lower the pool's own limit.
func (c *poolConfig) streamLimit() int {
	if n := c.http2.MaxConcurrentStreams; n > 0 && n < maxStreamsPerConn {
		return int(n)
	}
	return maxStreamsPerConn
}

func newPool(m *Manager) *Pool { return &Pool{manager: m, groups: map[string]*connGroup{}} }

// tryOpen opens a stream on a connection that is there.
func (p *Pool) tryOpen(key string) (*h2.Stream, *telemetry.Link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if g := p.groups[key]; g != nil {
		return g.tryOpenLocked()
	}
	return nil, nil
}

func (g *connGroup) tryOpenLocked() (*h2.Stream, *telemetry.Link) {
	for _, c := range g.conns {
		active := c.ActiveStreams()
		if c.reachedMaxRequests() || active >= c.cfg.streamLimit() || c.pingState.isStalled() ||
			c.retireIfTooManyResets(active) {
			continue
		}
		if s, err := c.openStream(); err == nil {
			return s, c.link
		}
	}
	return nil, nil
}

// open opens a stream, dialling if there is no room. Errors are what dial returned, or ctx's.
func (p *Pool) open(
	ctx context.Context, key string, dial func(context.Context) (message.Conn, error), cfg poolConfig,
) (*h2.Stream, *telemetry.Link, error) {
	for {
		p.mu.Lock()
		if p.closed {
			p.mu.Unlock()
			return nil, nil, &ConnectError{Hop: "pool", Err: errors.New("shut down")}
		}
		g := p.groups[key]
		if g == nil {
			if p.maxGroups > 0 && len(p.groups) >= p.maxGroups {
				p.evictIdleGroupLocked()
			}
			g = &connGroup{}
			p.groups[key] = g
		}
		if s, link := g.tryOpenLocked(); s != nil {
			p.mu.Unlock()
			return s, link, nil
		}
		// Who comes when as many connections are being made as all that wait can fill, waits for one of them.
		if g.pendingDials*cfg.streamLimit() > len(g.waiters)+g.pendingDials && cfg.maxRequests != 1 {
			ready := make(chan struct{})
			g.waiters = append(g.waiters, ready)
			p.mu.Unlock()
			select {
			case <-ready:
				continue
			case <-ctx.Done():
				return nil, nil, &ConnectError{
					Hop: "pool", Err: context.Cause(ctx), Timeout: errors.Is(ctx.Err(), context.DeadlineExceeded),
				}
			}
		}
		g.pendingDials++
		p.mu.Unlock()

		c, err := p.connect(ctx, key, dial, cfg)
		var s *h2.Stream
		p.mu.Lock()
		g.pendingDials--
		if err == nil {
			if p.closed {
				err = &ConnectError{Hop: "pool", Err: errors.New("shut down")}
			} else if s, err = c.openStream(); err == nil { // else it has ended meanwhile, and nobody would take it out again
				g.conns = append(g.conns, c)
				if p.groups[key] != g { // drained meanwhile: the way to the endpoint has changed
					go c.Shutdown(drainGrace)
				}
			}
		}
		waiters := g.waiters
		g.waiters = nil
		p.removeIfEmptyLocked(key, g)
		p.mu.Unlock()
		for _, w := range waiters {
			close(w) // they look again: for room on the new connection, or to dial themselves after a failure
		}
		if c != nil && err != nil {
			c.Close(nil)
		}
		if err != nil {
			return nil, nil, err
		}
		return s, c.link, nil
	}
}

// retireLocked ends a group that nobody uses.
func (p *Pool) evictIdleGroupLocked() {
	for key, g := range p.groups {
		busy := g.pendingDials > 0 || len(g.waiters) > 0
		for _, c := range g.conns {
			busy = busy || c.ActiveStreams() > 0
		}
		if busy {
			continue
		}
		delete(p.groups, key)
		for _, c := range g.conns {
			go c.Shutdown(0) // takes the pool's lock
		}
		return
	}
}

// connect makes a connection and starts its reader.
func (p *Pool) connect(
	ctx context.Context, key string, dial func(context.Context) (message.Conn, error), cfg poolConfig,
) (*poolConn, error) {
	conn, err := dial(ctx)
	if err != nil {
		return nil, err
	}
	o := p.manager.opts.H2
	cfg.http2.ApplyTo(&o)
	o.MaxHeaderListSize, o.Limits.MaxHeaderFields = uint32(cfg.headerOptions.MaxBytes), cfg.headerOptions.MaxCount
	o.IdleTimeout, o.MaxAge = cmp.Or(cfg.idleTimeout, defaultIdleTimeout), cfg.maxAge
	c := &poolConn{cfg: cfg}
	if cfg.newLink != nil {
		c.link = cfg.newLink(conn)
	}
	o.OnGoAway = func(*h2.Conn) { p.remove(key, c) }
	c.Conn = h2.NewClient(conn, o)
	go func() {
		_ = c.Serve() // the streams on it learn of the error
		p.remove(key, c)
		if cfg.onClose != nil {
			cfg.onClose()
		}
	}()
	return c, nil
}

func (p *Pool) remove(key string, c *poolConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.groups[key]
	if g == nil {
		return
	}
	g.conns = slices.DeleteFunc(g.conns, func(e *poolConn) bool { return e == c })
	p.removeIfEmptyLocked(key, g)
}

// forgetLocked takes a group out that has nothing any more. Nobody else does: the connections' own idle timeout closes them.
func (p *Pool) removeIfEmptyLocked(key string, g *connGroup) {
	if len(g.conns) == 0 && g.pendingDials == 0 && len(g.waiters) == 0 && p.groups[key] == g {
		delete(p.groups, key)
	}
}

// drain makes the connections take no new streams and end with those they have.
func (p *Pool) drain() {
	p.mu.Lock()
	groups := p.groups
	p.groups = map[string]*connGroup{}
	p.mu.Unlock()
	for _, g := range groups {
		for _, c := range g.conns {
			go c.Shutdown(drainGrace)
		}
	}
}

// drainGrace is how long streams on a drained upstream connection may go on: an hour, like an idle connection; those that are
// still open then are of tunnels that nobody closes.
const drainGrace = time.Hour

// close ends all connections.
func (p *Pool) close() {
	p.mu.Lock()
	p.closed = true
	groups := p.groups
	p.groups = map[string]*connGroup{}
	p.mu.Unlock()
	for _, g := range groups {
		for _, c := range g.conns {
			c.Close(nil)
		}
	}
}

// Conns is the number of open connections, for /stats.
func (p *Pool) NumConns() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := 0
	for _, g := range p.groups {
		n += len(g.conns)
	}
	return n
}

// pinged is what is known of a connection since it was sent a PING. Pool.mu guards it.
type pingState struct {
	awaitingAck     bool // for the answer, or anything else
	bytesReadAtPing int64
	ticksWaited     int
}

// stuck tells whether the peer has said nothing for a second since it was asked. Such a connection takes no new streams.
func (p *pingState) isStalled() bool { return p.ticksWaited >= ticksPerSecond }

// tooLong is how long a connection may be without an answer to a PING before it is closed: what istiod sets for the clients' HBONE connections.
const pingTimeoutTicks = 20 * ticksPerSecond

var errPingTimeout = errors.New("peer did not respond to PING")

// ask sends a PING on the connections of a group, and tells whether all of them are known to be stuck.
func (p *Pool) pingGroup(key string) (stalled bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.groups[key]
	if g == nil {
		return false
	}
	for _, c := range g.conns {
		if !c.pingState.awaitingAck {
			c.pingState = pingState{awaitingAck: true, bytesReadAtPing: c.Stats().BytesRead}
			p.pingedConns = append(p.pingedConns, c)
			go c.Ping() // may wait for the output's lock
		}
	}
	return g.isStalled()
}

// silent tells whether all connections of a group are stuck.
func (p *Pool) isGroupStalled(key string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	g := p.groups[key]
	return g != nil && g.isStalled()
}

func (g *connGroup) isStalled() bool {
	for _, c := range g.conns {
		if !c.pingState.isStalled() {
			return false
		}
	}
	return len(g.conns) > 0
}

// listen is a round: it looks whether anything has come on the connections that were sent a PING. What has come shows that the peer is there, even
// if the answer waits behind a long download.
func (p *Pool) checkPings() {
	p.mu.Lock()
	var timedOut []*poolConn
	p.pingedConns = slices.DeleteFunc(p.pingedConns, func(c *poolConn) bool {
		select {
		case <-c.Done():
			return true
		default:
		}
		switch {
		case c.Stats().BytesRead != c.pingState.bytesReadAtPing:
			c.pingState = pingState{}
		case c.pingState.ticksWaited >= pingTimeoutTicks:
			timedOut = append(timedOut, c)
		default:
			c.pingState.ticksWaited++
			return false
		}
		return true
	})
	p.mu.Unlock()
	for _, c := range timedOut {
		c.Close(errPingTimeout)
	}
}
