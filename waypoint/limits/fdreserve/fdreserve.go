// Package fdreserve reserves file descriptors for probes, metrics, istiod, the
// CA and log files, which must keep working when connections have used up all
// other descriptors. Without a reserve, a pod whose clients open too many
// connections would fail its probes and be restarted, and all clients would
// then reconnect at the same time.
//
// The kernel gives each new file the lowest free descriptor. The descriptor of
// a new socket is therefore a lower bound on the number in use, and no counting
// is needed.
package fdreserve

import (
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/shared/monotime"
)

// A ConnLimiter keeps some of the process's file descriptors free by rejecting
// new connections when few descriptors are left.
type ConnLimiter struct {
	RejectedConns atomic.Uint64

	// fdLimit is the process's file descriptor limit, and maxConnFD is the part
	// of it that connections may use. Both are 0 if the limit is unknown.
	fdLimit, maxConnFD uint64
	lastLoggedAt       atomic.Int64 // from [monotime.Nanos]
	log                *slog.Logger
}

// reservedFDs is the number of file descriptors that are kept free of proxied
// connections. The idle process needs about a dozen, and each health probe or
// metrics scraper needs a few. If the process's open file limit is below 256, a
// quarter of the limit is reserved instead.
const reservedFDs = 64

var errOutOfFDs = errors.New(
	"too many open files: the remaining file descriptors are reserved for probes, metrics and istiod")

// NewReserve returns a ConnLimiter based on the process's current file descriptor
// limit.
func NewReserve(log *slog.Logger) *ConnLimiter {
	cl := &ConnLimiter{fdLimit: openFileLimit(), log: log}
	if cl.fdLimit > 0 {
		cl.maxConnFD = cl.fdLimit - min(reservedFDs, cl.fdLimit/4)
	}
	return cl
}

// rejectSocketOnReservedFD returns an error if the socket c uses one of the
// file descriptors that are kept free for health probes and other non-proxy
// uses. It logs the condition at most once a minute.
func (cl *ConnLimiter) rejectSocketOnReservedFD(c syscall.RawConn) error {
	if cl.maxConnFD == 0 {
		return nil
	}
	var number uint64
	if err := c.Control(func(fd uintptr) { number = uint64(fd) }); err != nil || number < cl.maxConnFD {
		return nil //nolint:nilerr // a closed socket uses no descriptor
	}
	cl.RejectedConns.Add(1)
	if monotime.Since(cl.lastLoggedAt.Load()) >= time.Minute {
		cl.lastLoggedAt.Store(monotime.Nanos())
		cl.log.Error("out of file descriptors; rejecting new connections", "limit", cl.fdLimit, "kept",
			cl.fdLimit-cl.maxConnFD,
			"raise", "the container runtime's open file limit (LimitNOFILE, ulimit -n)")
	}
	return errOutOfFDs
}

// NewLimitedDialer returns a dialer for upstream connections. A dial fails if
// the process is so close to its open file limit that the socket would use a
// reserved file descriptor.
//
// The dialer uses Go's default TCP keep-alive period. For tunnels, HTTP/2 PINGs
// detect a dead pod sooner than keep-alive does.
func (cl *ConnLimiter) NewLimitedDialer() *net.Dialer {
	return &net.Dialer{
		KeepAlive: 15 * time.Second,
		Control:   func(_, _ string, c syscall.RawConn) error { return cl.rejectSocketOnReservedFD(c) },
	}
}

// WrapListener wraps l so that it closes accepted connections that would use a
// reserved file descriptor.
func (cl *ConnLimiter) WrapListener(l net.Listener) net.Listener { return fdLimitedListener{l, cl} }

type fdLimitedListener struct {
	net.Listener
	limiter *ConnLimiter
}

// Accept implements net.Listener.
func (l fdLimitedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if s, ok := c.(syscall.Conn); ok {
			if raw, err := s.SyscallConn(); err == nil && l.limiter.rejectSocketOnReservedFD(raw) != nil {
				_ = c.Close() // the client retries, maybe on another pod
				continue
			}
		}
		return c, nil
	}
}
