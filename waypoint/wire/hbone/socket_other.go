//go:build !linux

package hbone

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
)

// socketSyscallState is empty on this platform, where net.TCPConn does all I/O.
type socketSyscallState struct{}

func (s *socket) init() {}

// readNonBlocking always returns [h2.ErrWouldBlock], because this platform
// cannot check for data without blocking.
func (s *socket) readNonBlocking([]byte) (int, error) { return 0, h2.ErrWouldBlock }

// writeReady writes nothing, because this platform cannot write without
// blocking.
func (s *socket) writeReady([]byte) (int, error) { return 0, nil }

func (s *socket) minRTT() time.Duration { return 0 }
