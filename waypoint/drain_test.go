package waypoint_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/hbonepeer"
	"github.com/gowaypoint/gowaypoint/waypoint"
)

// TestDrainCompletesInFlightRequests verifies the shutdown sequence after
// SIGTERM. The server immediately becomes unready and sends GOAWAY. In-flight
// requests complete, and the old connection accepts no new tunnels.
func TestDrainCompletesInFlightRequests(t *testing.T) {
	t.Parallel()
	// These periods outlast the test, so nothing that it sees is due to their end.
	for name, drain := range map[string]waypoint.DrainOptions{
		"grace period":     {GracePeriod: time.Hour},
		"minimum duration": {ExitOnZeroStreams: true, MinDuration: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			m := checkDrain(t, drain)
			// Clients that have not yet seen the endpoint's removal are still
			// served on a new connection.
			late := m.newHBONEClient("late").http1Client(httpServiceAddr)
			s, b := doRequest(t, late, "GET", "http://helloworld:5000/hello", "")
			if s != 200 || b != "done" {
				t.Errorf(`response to a late client = %d %q, want 200 "done"`, s, b)
			}
			select {
			case err := <-m.waypointExitErr:
				t.Errorf("Run() returned %v before the period ended", err)
			default:
			}
		})
	}
	t.Run("until the last stream", func(t *testing.T) {
		// The cleanup verifies that Run returns.
		checkDrain(t, waypoint.DrainOptions{ExitOnZeroStreams: true, MinDuration: time.Millisecond})
	})
}

// checkDrain stops a waypoint during a request, and returns when that request has
// completed.
func checkDrain(t *testing.T, drain waypoint.DrainOptions) *fakeMeshEnvironment {
	m := newSampleMesh(t, removeRBACFilters, disableRouteTimeouts)
	arrived, release := make(chan struct{}), make(chan struct{})
	m.startHTTPBackend(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/hello/slow" {
			close(arrived)
			<-release
		}
		fmt.Fprint(w, "done")
	})
	m.startWaypoint(drain)
	cl := m.newHBONEClient("sleep")
	c := cl.http1Client(httpServiceAddr)
	type result struct {
		status int
		body   string
		err    error
	}
	slow := make(chan result, 1)
	go func() {
		resp, err := c.Get("http://helloworld:5000/hello/slow")
		if err != nil {
			slow <- result{err: err}
			return
		}
		b, err := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		slow <- result{resp.StatusCode, string(b), err}
	}()
	select {
	case <-arrived:
	case a := <-slow:
		t.Fatalf("the slow request ended before it reached the backend: %+v", a)
	}

	m.stopWaypoint()
	testutil.WaitFor(t, "GOAWAY", func() bool { return cl.conn.GoAwayReceived() })
	if m.server.Ready() == nil {
		t.Error("Ready() during the drain = nil, want an error")
	}
	if _, err := cl.openTunnel(httpServiceAddr); !errors.Is(err, hbonepeer.ErrConnFull) {
		t.Errorf("openTunnel() during the drain = %v, want ErrConnFull", err)
	}
	close(release)
	a := <-slow
	if a.err != nil {
		t.Fatalf("the request in flight failed: %v", a.err)
	}
	if a.status != 200 {
		t.Errorf("status of the request in flight = %d, want 200", a.status)
	}
	if a.body != "done" {
		t.Errorf(`body of the request in flight = %q, want "done"`, a.body)
	}
	return m
}

// TestPortOpensAfterCertificateArrives verifies that the port opens only when
// the workload certificate is available. A client that connects earlier gets
// "connection refused" immediately instead of a TLS alert.
func TestPortOpensAfterCertificateArrives(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t, removeRBACFilters)
	m.startHelloPods()
	m.beforeCertIssuedHook = func() {
		testutil.WaitFor(t, "the configuration to take effect", func() bool {
			return m.findMetricLine("waypoint_config_age_seconds") != ""
		})
		if m.hboneAddr.Load() != nil {
			t.Error("the port is open without a certificate")
		}
	}
	m.startWaypoint()
	s, _ := doRequest(t, m.newHBONEClient("sleep").http1Client(httpServiceAddr), "GET",
		"http://helloworld:5000/hello", "")
	if s != 200 {
		t.Errorf("GET status right after readiness = %d, want 200", s)
	}
}

// TestKeepsServingDuringControlPlaneOutage verifies that the proxy keeps
// serving with its last configuration while istiod is down, and receives
// changes after istiod returns.
func TestKeepsServingDuringControlPlaneOutage(t *testing.T) {
	t.Parallel()
	m := newSampleMesh(t)
	m.startHelloPods()
	m.startWaypoint()
	c := m.newHBONEClient("sleep").http1Client(httpServiceAddr)
	m.ads.Close()
	for range 20 {
		if s, _ := doRequest(t, c, "GET", "http://helloworld:5000/hello", ""); s != 200 {
			t.Fatalf("GET status during the istiod outage = %d, want 200", s)
		}
	}
	if err := m.server.Ready(); err != nil {
		t.Errorf("Ready() during the istiod outage = %v, want nil", err)
	}
	m.editMainListener(removeRBACFilters)
	testutil.NoError(t, m.ads.Restart())
	testutil.Eventually(t, "the change made during the outage", func() error {
		if s, _ := doRequest(t, c, "POST", "http://helloworld:5000/hello", ""); s != 200 {
			return fmt.Errorf("POST status = %d, want 200", s)
		}
		return nil
	})
}
