package hbone

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/wire/h2"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// An idleTunnel is the part of an HTTP/2 tunnel that an idle handler uses.
type idleTunnel interface {
	WaitOrSuspend(h2.SuspendableStreamHandler) bool
	SetIdleTimeout(time.Duration)
}

// A tunnelResumeCallback is an [h2.SuspendableStreamHandler] that is called
// when its tunnel resumes.
type tunnelResumeCallback func()

func (c tunnelResumeCallback) Suspend() func() { return c }

// TestIdleTimeoutFiresWhileAllTunnelsAreSuspended verifies that each tunnel's
// idle timeout expires on time, although no scan runs while all tunnels are
// suspended.
func TestIdleTimeoutFiresWhileAllTunnelsAreSuspended(t *testing.T) {
	timeouts := make(map[int]time.Duration)
	withTestAcceptor(t, func(a *testAcceptor) {
		a.Handler = func(s *h2.Stream, conn *Conn) {
			timeout := timeouts[int(conn.ID)]
			_ = s.WriteHead(&message.Head{Status: 200}, false)
			tunnel := s.AsTunnelConn().(idleTunnel)
			tunnel.SetIdleTimeout(timeout)
			tunnel.WaitOrSuspend(tunnelResumeCallback(func() { a.recordEvent(timeout) }))
		}
		timeouts[1] = time.Hour
		timeouts[2] = time.Minute
		timeouts[3] = 0
	}, func(p *testAcceptor) {
		start := time.Now()
		for range timeouts {
			p.mustOpenTunnel(p.newClient())
		}
		for _, timeout := range []time.Duration{time.Minute, time.Hour} {
			time.Sleep(timeout - time.Since(start))
			p.checkEvents()
			time.Sleep(idleTunnelScanInterval)
			p.checkEvents(timeout.String())
		}
	})
}

// TestIdleChecksStopOnceTunnelIsSuspended verifies that a connection requests
// scans only until its idle tunnel has released its goroutine.
func TestIdleChecksStopOnceTunnelIsSuspended(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		requests := make(chan struct{}, 10)
		local, remote := net.Pipe()
		server := h2.NewServer(local, h2.Options{OnStreamHandlerIdle: func() { requests <- struct{}{} }},
			func(s *h2.Stream) {
				_ = s.WriteHead(&message.Head{Status: 200}, false)
				s.AsTunnelConn().(idleTunnel).WaitOrSuspend(tunnelResumeCallback(func() {}))
			})
		client := h2.NewClient(remote, h2.Options{})
		for _, c := range []*h2.Conn{server, client} {
			go func() { _ = c.Serve() }()
			defer c.Close(nil)
		}
		s, err := client.Open()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := Connect(t.Context(), s, "10.0.0.2:80", nil, false); err != nil {
			t.Fatal(err)
		}
		for scans, want := range []int{1, 2, 2, 2} {
			synctest.Wait()
			if len(requests) != want {
				t.Errorf("after %d scans: %d requests, want %d", scans, len(requests), want)
			}
			server.SuspendIdle()
		}
	})
}
