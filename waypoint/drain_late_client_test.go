package waypoint_test

import (
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint"
)

// TestLateClientWithoutMinimumDrain has EXIT_ON_ZERO_ACTIVE_CONNECTIONS and
// MINIMUM_DRAIN_DURATION=0s. An open tunnel keeps the proxy running, so a client
// that has not yet seen the endpoint's removal must be served.
func TestLateClientWithoutMinimumDrain(t *testing.T) {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	m.startHelloPods()
	m.startWaypoint(waypoint.DrainOptions{ExitOnZeroStreams: true})
	first := m.newHBONEClient("sleep")
	open, err := first.openTunnel(httpServiceAddr)
	testutil.NoError(t, err)
	defer func() { _ = open.Close() }()
	m.stopWaypoint()
	testutil.WaitFor(t, "GOAWAY", func() bool { return first.conn.GoAwayReceived() })

	late := m.newHBONEClient("late")
	defer late.conn.Close()
	time.Sleep(200 * time.Millisecond) // make the race certain
	if status, _ := doRequest(t, late.http1Client(httpServiceAddr), "GET", "http://helloworld/hello", ""); status != 200 {
		t.Errorf("status = %d, want 200", status)
	}
}
