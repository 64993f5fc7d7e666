package memory

import (
	"net/netip"
	"sync"
	"sync/atomic"
	"time"
)

// FairShare knows how many tunnels each client has, and ends tunnels of those who have most when there is no memory for others. A client is an identity, which
// may have several connections.
type FairShare struct {
	Evicted atomic.Uint64 // tunnels, for those of other clients

	listConnections func() []Connection

	// refused are the connections that others may take from. They are refused without a look at the others, so that a thousand of them do not wait for each
	// other. The map is made with each count and not changed.
	overShare atomic.Pointer[map[netip.AddrPort]time.Time]

	mu        sync.Mutex
	countedAt time.Time
	conns     map[netip.AddrPort]*connLoad
	clients   map[string]*clientLoad
}

// Connection is one that a client has opened.
type Connection struct {
	Client  string // its identity
	Remote  netip.AddrPort
	Tunnels interface {
		// AtWork returns how many tunnels have something under way, and of how many the client does not read what it has asked for.
		BusyStreams() (all, stalled int)
		// GiveUpOne resets a tunnel, a stalled one if there is any. false: none has anything under way.
		ShedStream() bool
	}
}

// load is what a connection has under way.
type connLoad struct {
	Connection
	client           *clientLoad
	streams, stalled int
}

type clientLoad struct {
	streams int
	conns   []*connLoad
}

// NewFairShare returns a FairShare over the connections that are open when it is asked.
func NewFairShare(connections func() []Connection) *FairShare {
	return &FairShare{listConnections: connections}
}

// countAgain is how long a count is good for. It is also how long a client must have read nothing to be called stalled.
const recountInterval = 250 * time.Millisecond

// count is called with the lock held.
func (s *FairShare) recountLocked() {
	s.conns, s.clients = map[netip.AddrPort]*connLoad{}, map[string]*clientLoad{}
	for _, c := range s.listConnections() {
		l := s.addConnLocked(c)
		l.streams, l.stalled = c.Tunnels.BusyStreams()
		l.client.streams += l.streams
	}
	s.countedAt = time.Now()
	overShare := map[netip.AddrPort]time.Time{}
	if busiest, from := s.busiestLocked(); busiest != nil && from.stalled == 0 {
		for a := range s.conns {
			if !s.isBelowFairShareLocked(a, busiest, from) {
				overShare[a] = s.countedAt
			}
		}
	}
	s.overShare.Store(&overShare)
}

// add is called with the lock held.
func (s *FairShare) addConnLocked(c Connection) *connLoad {
	owner := s.clients[c.Client]
	if owner == nil {
		owner = &clientLoad{}
		s.clients[c.Client] = owner
	}
	l := &connLoad{Connection: c, client: owner}
	owner.conns = append(owner.conns, l)
	s.conns[c.Remote] = l
	return l
}

// begun notes that the client with this address has one tunnel more. It is called with the lock held.
func (s *FairShare) addStreamLocked(addr netip.AddrPort) {
	l := s.conns[addr]
	if l == nil { // it has connected since the count
		for _, c := range s.listConnections() {
			if c.Remote == addr {
				l = s.addConnLocked(c)
			}
		}
		if l == nil {
			return
		}
	}
	l.streams++
	l.client.streams++
}

// fair tells whether the client with this address may have one of another's tunnels: if it has less than half as many, or that connection has. It is called with the
// lock held.
func (s *FairShare) isBelowFairShareLocked(to netip.AddrPort, busiest *clientLoad, from *connLoad) bool {
	mine, theirs := 0, from.streams
	if l := s.conns[to]; l != nil { // else it has just come
		if mine = l.streams; l.client != busiest {
			mine, theirs = l.client.streams, busiest.streams
		}
	}
	return 2*mine < theirs
}

// Give ends a tunnel for one of the client with this address, and tells whether it did. It takes from who has most: a tunnel whose client does not
// read what it has asked for, if there is one, and else one of a client, or a connection, that has more than twice as many.
func (s *FairShare) EvictFor(to netip.AddrPort) bool {
	var at time.Time
	isOverShare := false // before the first count
	if overShare := s.overShare.Load(); overShare != nil {
		at, isOverShare = (*overShare)[to]
	}
	if isOverShare && time.Since(at) < recountInterval {
		return false
	}
	if !s.mu.TryLock() {
		if isOverShare {
			return false
		}
		s.mu.Lock()
	}
	defer s.mu.Unlock()
	if time.Since(s.countedAt) > recountInterval {
		s.recountLocked()
	}
	for {
		busiest, from := s.busiestLocked()
		if busiest == nil || from.stalled == 0 && !s.isBelowFairShareLocked(to, busiest, from) {
			return false
		}
		if s.evictOneLocked(from) {
			s.addStreamLocked(to)
			return true
		}
	}
}

// shed ends n tunnels of those who have most.
func (s *FairShare) shed(n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.countedAt) > recountInterval {
		s.recountLocked()
	}
	for n > 0 {
		busiest, from := s.busiestLocked()
		if busiest == nil {
			return
		}
		if s.evictOneLocked(from) {
			n--
		}
	}
}

// most finds the client that has most under way, and the connection of it that is to lose a tunnel: the one with most that are stalled. nil: none
// has anything under way. It is called with the lock held.
func (s *FairShare) busiestLocked() (busiest *clientLoad, from *connLoad) {
	for _, c := range s.clients {
		if busiest == nil || c.streams > busiest.streams {
			busiest = c
		}
	}
	if busiest == nil || busiest.streams == 0 {
		return nil, nil
	}
	for _, l := range busiest.conns {
		if from == nil || l.stalled > from.stalled || l.stalled == from.stalled && l.streams > from.streams {
			from = l
		}
	}
	return busiest, from
}

// end resets a tunnel of a connection. false: what it had under way has ended by itself. It is called with the lock held.
func (s *FairShare) evictOneLocked(from *connLoad) bool {
	if !from.Tunnels.ShedStream() {
		from.client.streams -= from.streams
		from.streams, from.stalled = 0, 0
		return false
	}
	from.streams--
	from.stalled = max(from.stalled-1, 0)
	from.client.streams--
	s.Evicted.Add(1)
	return true
}
