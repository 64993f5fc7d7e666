package hbone

import (
	"runtime"
	"time"
)

// idleTunnelScanInterval is how often idle tunnels are checked. A tunnel
// releases its goroutine after one to two idle intervals. Suspension is not
// worthwhile for a client that sends a request every second, and costs a
// quieter client a few microseconds.
//
// A goroutine's stack takes 8 KiB, so with at least highLoadGoroutineThreshold
// goroutines, tunnels are checked every busyScanInterval instead. The
// goroutines are always counted at that shorter interval, because thousands of
// tunnels can be opened within one idleTunnelScanInterval.
const (
	idleTunnelScanInterval     = time.Second
	busyScanInterval           = idleTunnelScanInterval / 4
	highLoadGoroutineThreshold = 1000
)

// An idleTunnelScanner releases the goroutines of an acceptor's idle tunnels
// and enforces their idle timeouts. It scans only while a tunnel's goroutine is
// waiting or a timeout is about to expire, so it does not wake an idle process.
type idleTunnelScanner struct {
	acceptor     *Acceptor
	scanRequests chan struct{} // has capacity 1
}

// requestScan schedules a scan. It does not block.
func (s *idleTunnelScanner) requestScan() {
	select {
	case s.scanRequests <- struct{}{}:
	default: // a scan is already requested
	}
}

// run performs the scans until done is closed.
func (s *idleTunnelScanner) run(done <-chan struct{}) {
	var timeoutDue <-chan time.Time
	for {
		select {
		case <-done:
			return
		case <-s.scanRequests:
		case <-timeoutDue:
		}
		if !awaitNextScan(done) {
			return
		}
		timeoutDue = nil
		if next := s.scan(); next > 0 {
			timeoutDue = time.After(next - idleTunnelScanInterval)
		}
	}
}

// awaitNextScan sleeps for idleTunnelScanInterval, or less if there are many
// goroutines. It returns false if done is closed first.
func awaitNextScan(done <-chan struct{}) bool {
	for range idleTunnelScanInterval / busyScanInterval {
		select {
		case <-done:
			return false
		case <-time.After(busyScanInterval):
		}
		if runtime.NumGoroutine() >= highLoadGoroutineThreshold {
			break
		}
	}
	return true
}

// scan checks the tunnels of all connections. It returns the time until the
// next idle timeout expires, or 0 if there is none.
func (s *idleTunnelScanner) scan() (nextTimeout time.Duration) {
	total := 0
	for _, c := range s.acceptor.Conns() {
		suspended, resumed, next := c.h2.SuspendIdle()
		total += suspended - resumed
		if next > 0 && (nextTimeout == 0 || next < nextTimeout) {
			nextTimeout = next
		}
	}
	if total != 0 && s.acceptor.OnTunnelsReleased != nil {
		s.acceptor.OnTunnelsReleased(total)
	}
	return nextTimeout
}
