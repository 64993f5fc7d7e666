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
	Rejected atomic.Uint64 // connections

	fdLimit, maxConnFD uint64       // descriptors that the process may have, and that connections may take; 0: no limit is known
	lastLoggedAt       atomic.Int64 // when the log last had it, in Unix seconds
	log                *slog.Logger
}

// kept is how many descriptors connections leave alone: a dozen are in use without any load, and probes and scrapers keep a few each. Where
// there are few at all, it is a quarter.
const reservedFDs = 64

var errOutOfFDs = errors.New(
	"too many open files: the remaining file descriptors are reserved for probes, metrics and istiod")

// NewReserve returns the reserve of this process.
func NewReserve(log *slog.Logger) *Reserve {
	r := &Reserve{fdLimit: openFileLimit(), log: log}
	if r.fdLimit > 0 {
		r.maxConnFD = r.fdLimit - min(reservedFDs, r.fdLimit/4)
	}
	return r
}

// check returns an error for a socket that is too many.
func (r *Reserve) checkSocket(c syscall.RawConn) error {
	if r.maxConnFD == 0 {
		return nil
	}
	var number uint64
	if err := c.Control(func(fd uintptr) { number = uint64(fd) }); err != nil || number < r.maxConnFD {
		return nil //nolint:nilerr // a socket that is closed already takes nothing
	}
	r.Rejected.Add(1)
	if now := time.Now().Unix(); now-r.lastLoggedAt.Load() >= 60 {
		r.lastLoggedAt.Store(now)
		r.log.Error("out of file descriptors; rejecting new connections", "limit", r.fdLimit, "kept",
			r.fdLimit-r.maxConnFD,
			"raise", "the container runtime's open file limit (LimitNOFILE, ulimit -n)")
	}
	return errOutOfFDs
}

// Dialer makes connections to endpoints. It keeps them alive as Go does on Linux; a dead pod's tunnels are found out earlier, by HTTP/2 pings.
func (r *Reserve) Dialer() *net.Dialer {
	return &net.Dialer{
		KeepAlive: 15 * time.Second, Control: func(_, _ string, c syscall.RawConn) error { return r.checkSocket(c) },
	}
}

// Listener is l without the connections that are too many.
func (r *Reserve) Listener(l net.Listener) net.Listener { return limitedListener{l, r} }

type limitedListener struct {
	net.Listener
	reserve *Reserve
}

// Accept implements net.Listener.
func (l limitedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if s, ok := c.(syscall.Conn); ok {
			if raw, err := s.SyscallConn(); err == nil && l.reserve.checkSocket(raw) != nil {
				_ = c.Close() // the client tries another pod, or comes again
				continue
			}
		}
		return c, nil
	}
}
