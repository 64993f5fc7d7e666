//go:build !linux

package hbone

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// socketSyscallState is empty on this platform, where net.TCPConn does all I/O.
type socketSyscallState struct{}

type recvBuffer struct{}

func (s *socket) init() {}

// DialWithSmallBuffers opens a TCP connection. On this platform, the kernel sizes
// its buffers.
func DialWithSmallBuffers(ctx context.Context, d Dialer, addr string, _ *h2.MemoryBudget) (net.Conn, error) {
	return d.DialContext(ctx, "tcp", addr)
}

// CheckSmallBuffers returns an error, because [DialWithSmallBuffers] cannot limit
// buffers on this platform.
func CheckSmallBuffers() error { return errors.ErrUnsupported }

// readPooled reads into a buffer from batchBufferPool. If block is false, it
// returns [h2.ErrWouldBlock], because this platform cannot check for data
// without blocking.
func (s *socket) readPooled(block bool) (*[]byte, error) {
	if !block {
		return nil, h2.ErrWouldBlock
	}
	buf := batchBufferPool.Get().(*[]byte)
	n, err := s.Read((*buf)[:cap(*buf)])
	if err != nil {
		freeBatchBuffer(buf)
		return nil, err
	}
	*buf = (*buf)[:n]
	return buf, nil
}

// writeReady writes nothing, because this platform cannot write without
// blocking.
func (s *socket) writeReady([]byte) (int, error) { return 0, nil }

func (s *socket) minRTT() time.Duration { return 0 }

func (s *socket) waitReadable() {}

func (s *socket) hasPeerLeft() bool { return false }

func (s *socket) lockBuffer(bool) {}
