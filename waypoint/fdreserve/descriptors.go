// Package descriptors keeps file descriptors for what has to go on when connections have taken all others: probes, metrics, istiod, the CA and log files.
// Without it a pod whose clients open too many connections fails its probes and is restarted, and all of them come back at once.
//
// The kernel gives each new file the lowest number that is free. So the number of a new socket tells how many descriptors are in use at least,
// and nothing has to be counted.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package fdreserve

import (
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"syscall"
	"time"
)

// Reserve refuses connections when few descriptors are left.
type Reserve struct {
	Refused atomic.Uint64 // connections

	limit, most uint64       // descriptors that the process may have, and that connections may take; 0: no limit is known
	told        atomic.Int64 // when the log last had it, in Unix seconds
	log         *slog.Logger
}

// kept is how many descriptors connections leave alone: a dozen are in use without any load, and probes and scrapers keep a few each. Where
// there are few at all, it is a quarter.
const kept = 64

var errNone = errors.New("too many open files: the remaining file descriptors are reserved for probes, metrics and istiod")

// NewReserve returns the reserve of this process.
func NewReserve(log *slog.Logger) *Reserve {
	r := &Reserve{limit: limit(), log: log}
	if r.limit > 0 {
		r.most = r.limit - min(kept, r.limit/4)
	}
	return r
}

// check returns an error for a socket that is too many.
func (r *Reserve) check(c syscall.RawConn) error {
	if r.most == 0 {
		return nil
	}
	var number uint64
	if err := c.Control(func(fd uintptr) { number = uint64(fd) }); err != nil || number < r.most {
		return nil //nolint:nilerr // a socket that is closed already takes nothing
	}
	r.Refused.Add(1)
	if now := time.Now().Unix(); now-r.told.Load() >= 60 {
		r.told.Store(now)
		r.log.Error("out of file descriptors; rejecting new connections", "limit", r.limit, "kept", r.limit-r.most,
			"raise", "the container runtime's open file limit (LimitNOFILE, ulimit -n)")
	}
	return errNone
}

// Dialer makes connections to endpoints. It keeps them alive as Go does on Linux; a dead pod's tunnels are found out earlier, by HTTP/2 pings.
func (r *Reserve) Dialer() *net.Dialer {
	return &net.Dialer{KeepAlive: 15 * time.Second, Control: func(_, _ string, c syscall.RawConn) error { return r.check(c) }}
}

// Listener is l without the connections that are too many.
func (r *Reserve) Listener(l net.Listener) net.Listener { return listener{l, r} }

type listener struct {
	net.Listener
	reserve *Reserve
}

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if s, ok := c.(syscall.Conn); ok {
			if raw, err := s.SyscallConn(); err == nil && l.reserve.check(raw) != nil {
				_ = c.Close() // the client tries another pod, or comes again
				continue
			}
		}
		return c, nil
	}
}
