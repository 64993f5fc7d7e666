//go:build !linux

package hbone

import (
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/h2"
)

// transfer is nothing here: net.TCPConn does it all.
type transfer struct{}

func (s *socket) init() {}

// readReady has nothing: whether the socket has is not known without waiting.
func (s *socket) readReady([]byte) (int, error) { return 0, h2.ErrNotReady }

func (s *socket) minRTT() time.Duration { return 0 }
