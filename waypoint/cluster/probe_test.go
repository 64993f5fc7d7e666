package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// A livenessFixture is a cluster of two endpoints on a fake clock. The second
// endpoint is healthy, and the test controls how the first one responds to
// dials.
type livenessFixture struct {
	*Cluster
	hostUnderTest, healthyHost *Host
	startTime                  time.Time

	mu        sync.Mutex
	dialDelay time.Duration
	dialErr   error
	dialTimes []string // of the first endpoint
	log       strings.Builder
}

func withLivenessFixture(t *testing.T, cfg compiled.Cluster, do func(f *livenessFixture)) {
	t.Helper()
	synctest.Test(t, func(*testing.T) {
		w := &livenessFixture{startTime: time.Now()}
		m := NewManager(Options{Dialer: w, Logger: slog.New(slog.NewTextHandler(w, nil))})
		defer m.Close()
		if cfg.Endpoints = makeEndpoints(2); cfg.CircuitBreakers == (compiled.CircuitBreakers{}) {
			cfg.CircuitBreakers = unlimitedCircuitBreakers
		}
		m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": &cfg}})
		w.Cluster = m.Get("c")
		w.hostUnderTest, w.healthyHost = w.Hosts()[0], w.Hosts()[1]
		do(w)
	})
}

func (f *livenessFixture) Write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.log.Write(p)
}

// setDialResult sets the duration and the error of later dials to the first
// endpoint.
func (f *livenessFixture) setDialResult(takes time.Duration, fails error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.dialDelay = takes
	f.dialErr = fails
}

func (f *livenessFixture) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	if address == f.hostUnderTest.EndpointKey {
		f.mu.Lock()
		takes, fails := f.dialDelay, f.dialErr
		f.dialTimes = append(f.dialTimes, time.Since(f.startTime).String())
		f.mu.Unlock()
		select {
		case <-time.After(takes):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if fails != nil {
			return nil, fails
		}
	}
	c, _ := net.Pipe()
	return c, nil
}

// collectNewDialsAndLogs returns the times at which the first endpoint was
// dialed and the log output, both since the previous call.
func (f *livenessFixture) collectNewDialsAndLogs() (dialed, log string) {
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	dialed = strings.Join(f.dialTimes, " ")
	log = f.log.String()
	f.dialTimes = nil
	f.log.Reset()
	return dialed, log
}

// advanceUntilLivenessState advances the clock tick by tick until the first
// endpoint is in state l, and returns the elapsed time. It stops after a
// minute.
func (f *livenessFixture) advanceUntilLivenessState(l HostLiveness) (d time.Duration) {
	for synctest.Wait(); f.hostUnderTest.Liveness() != l && d < time.Minute; synctest.Wait() {
		time.Sleep(livenessTickInterval)
		d += livenessTickInterval
	}
	return d
}

// beginRequest counts a request as if it had been sent to h.
func beginRequest(h *Host) {
	h.BeginRequest()
	h.countRequest()
}

func completeRequest(h *Host) {
	h.Stats.RequestsSuccess.Add(1)
	h.ReportResponse(200)
	h.EndRequest()
}

// TestDialMarksHostUnreachableOnlyIfNoResponse verifies that a failed dial
// marks a host as unreachable only if the host did not respond at all.
func TestDialMarksHostUnreachableOnlyIfNoResponse(t *testing.T) {
	for err, unreachable := range map[error]bool{
		syscall.EHOSTUNREACH: true, syscall.ENETUNREACH: true, syscall.ETIMEDOUT: true, syscall.ECONNREFUSED: false,
	} {
		withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
			f.setDialResult(0, err)
			_, _ = f.hostUnderTest.Connect(context.Background(), nil)
			if got := f.advanceUntilLivenessState(Unreachable); (got == livenessTickInterval) != unreachable {
				t.Errorf("dial error %v: waited %v for the state, want unreachable = %v", err, got, unreachable)
			}
		})
	}
	for _, ours := range []bool{true, false} { // the cluster's timeout, or the caller's
		withLivenessFixture(t, compiled.Cluster{ConnectTimeout: 100 * time.Millisecond}, func(w *livenessFixture) {
			w.setDialResult(time.Hour, nil)
			ctx, cancel := context.WithTimeout(context.Background(),
				map[bool]time.Duration{true: time.Second, false: time.Millisecond}[ours])
			defer cancel()
			_, _ = w.hostUnderTest.Connect(ctx, nil)
			if got := w.advanceUntilLivenessState(Unreachable); (got < time.Minute) != ours {
				t.Errorf("cluster's own timeout = %v: waited %v for the state, want unreachable only if true",
					ours, got)
			}
		})
	}
}

// TestProbeBackoffAndRecovery verifies that an unreachable endpoint is probed
// immediately, and then at intervals that double up to eight seconds.
// "Connection refused" counts as a response.
func TestProbeBackoffAndRecovery(t *testing.T) {
	for _, back := range []error{nil, syscall.ECONNREFUSED} {
		withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
			f.setDialResult(0, syscall.EHOSTUNREACH)
			_, _ = f.hostUnderTest.Connect(context.Background(), nil)
			time.Sleep(25 * time.Second)
			dialed, log := f.collectNewDialsAndLogs()
			if dialed != "0s 250ms 1.25s 3.25s 7.25s 15.25s 23.25s" ||
				!strings.Contains(log,
					`sending requests to other endpoints until it recovers" endpoint=10.0.0.1:80 cluster=c because_it="does not accept connections"`) {
				t.Errorf("dial times = %s with log %s, want a backoff up to 8s and the outage logged", dialed, log)
			}
			f.setDialResult(0, back)
			took := f.advanceUntilLivenessState(Responsive)
			_, log = f.collectNewDialsAndLogs()
			if took != 6500*time.Millisecond || !strings.Contains(log, "is responding again") {
				t.Errorf("recovered after %v with log %s, want 6.5s and the recovery logged", took, log)
			} else if f.hostUnderTest.IsExcluded() {
				t.Error("the host is still excluded after it recovered")
			}
			time.Sleep(time.Second)
			if f.Stats.ConnectionsActive.Load() != 0 || f.monitored.Load() {
				t.Errorf("got %d connections with checks registered = %v, want 0 and false",
					f.Stats.ConnectionsActive.Load(), f.monitored.Load())
			}
			f.setDialResult(0, syscall.EHOSTUNREACH)
			_, _ = f.hostUnderTest.Connect(context.Background(), nil)
			if took := f.advanceUntilLivenessState(Unreachable); took != livenessTickInterval {
				t.Errorf("unreachable after %v following an idle period, want %v", took, livenessTickInterval)
			}
		})
	}
}

// TestOnlyOneRecoveryProbeRunsPerEndpoint tests the background dials that check
// whether an unreachable endpoint is back. Only one such dial per endpoint may
// be in progress. A dial that has been pending for long must be restarted when
// another endpoint recovers.
func TestOnlyOneRecoveryProbeRunsPerEndpoint(t *testing.T) {
	withLivenessFixture(t, compiled.Cluster{ConnectTimeout: 10100 * time.Millisecond}, func(f *livenessFixture) {
		f.setDialResult(time.Hour, nil)
		_, err := f.hostUnderTest.Connect(context.Background(), nil)
		if !errors.Is(err, ErrHostUnreachable) || time.Since(f.startTime) != 1250*time.Millisecond {
			t.Errorf("Connect() = %v after %v, want ErrHostUnreachable after 1.25s", err, time.Since(f.startTime))
		}
		time.Sleep(13850 * time.Millisecond)
		synctest.Wait()
		// Synchronize with the previous and next liveness ticks, which access
		// the same state.
		f.manager.livenessChecker.mu.Lock()
		f.updateHostLivenessStates([]livenessChange{{f.healthyHost, Responsive}})
		f.manager.livenessChecker.mu.Unlock()
		time.Sleep(time.Second)
		if dialed, _ := f.collectNewDialsAndLogs(); dialed != "0s 1.25s 12.25s 15.25s" {
			t.Errorf("dial times = %s, want 0s 1.25s 12.25s 15.25s", dialed)
		}
	})
}

// TestSlowConnectDoesNotMarkHostUnreachable verifies that a host is not marked
// as unreachable just because connecting to it is always slow. The cluster
// learns to wait for three times the measured dial time, and then halves that
// wait every minute.
func TestSlowConnectDoesNotMarkHostUnreachable(t *testing.T) {
	withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
		f.setDialResult(2100*time.Millisecond, nil)
		if _, err := f.hostUnderTest.Connect(context.Background(), nil); !errors.Is(err, ErrHostUnreachable) {
			t.Errorf("first Connect() = %v, want ErrHostUnreachable", err)
		}
		took := f.advanceUntilLivenessState(Responsive)
		if took != 4250*time.Millisecond || int(f.slowDialTicks.Load()) != 6*livenessTicksPerSecond {
			t.Errorf("recovered after %v with a threshold of %d ticks, want 4.25s and %v",
				took, f.slowDialTicks.Load(), 6*livenessTicksPerSecond)
		}
		if _, err := f.hostUnderTest.Connect(context.Background(), nil); err != nil {
			t.Errorf("second Connect() failed: %v", err)
		}
		beginRequest(f.healthyHost)
		time.Sleep(time.Minute)
		if int(f.slowDialTicks.Load()) != 3*livenessTicksPerSecond {
			t.Errorf("threshold a minute later = %d ticks, want %v",
				f.slowDialTicks.Load(), 3*livenessTicksPerSecond)
		}
	})
	// An interruption adds no grace.
	withLivenessFixture(t, compiled.Cluster{}, func(w *livenessFixture) {
		w.setDialResult(2100*time.Millisecond, nil)
		_, _ = w.hostUnderTest.Connect(context.Background(), nil)
		synctest.Wait()
		w.setDialResult(800*time.Millisecond, nil)
		took := w.advanceUntilLivenessState(Responsive)
		if took != 3*time.Second || w.slowDialTicks.Load() != 0 {
			t.Errorf("recovered after %v with a threshold of %d ticks, want 3s and 0",
				took, w.slowDialTicks.Load())
		}
	})
}

// TestDistantNetworkIsNotSkipped verifies that the many round trips of a nested
// tunnel do not mark a healthy network as down, but that silence still does.
func TestDistantNetworkIsNotSkipped(t *testing.T) {
	withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
		f.hostUnderTest.Endpoint().ViaNetworkGateway = true
		f.setDialResult(2500*time.Millisecond, nil)
		f.simulateRequestsWithoutResponse(10, 500, 0)
		if _, err := f.hostUnderTest.Connect(context.Background(), nil); err != nil {
			t.Errorf("Connect() failed: %v", err)
		}
		if _, log := f.collectNewDialsAndLogs(); log != "" {
			t.Errorf("log = %q, want nothing", log)
		}
		if took := f.advanceUntilLivenessState(Unresponsive); took > time.Second {
			t.Errorf("the silent host was skipped %v later, want at most 1s", took)
		}
	})
}

// TestHostRecoversAtConnectionLimit tests an unreachable endpoint in a cluster
// that has reached max_connections. The proxy cannot open a connection to check
// the endpoint, so a response on an existing connection must mark the endpoint
// as up again. Until then, a request for a new connection to the endpoint must
// fail with ErrHostUnreachable, so that it can use another host.
func TestHostRecoversAtConnectionLimit(t *testing.T) {
	for limit, back := range map[uint32]bool{1: true, 9: false} {
		withLivenessFixture(t, compiled.Cluster{
			CircuitBreakers: compiled.CircuitBreakers{MaxConnections: limit, MaxPending: 1},
		}, func(f *livenessFixture) {
			beginRequest(f.hostUnderTest)
			f.hostUnderTest.reserveHTTP1Conn()
			f.setDialResult(0, syscall.EHOSTUNREACH)
			_, _ = f.hostUnderTest.Connect(context.Background(), nil)
			f.advanceUntilLivenessState(Unreachable)
			_, err := f.hostUnderTest.AcquireStream(context.Background(), message.HTTP11, nil)
			if !errors.Is(err, ErrHostUnreachable) {
				t.Errorf("max_connections %d: AcquireStream() = %v, want ErrHostUnreachable", limit, err)
			}
			time.Sleep(5 * time.Second)
			if f.hostUnderTest.Liveness() != Unreachable ||
				f.hostUnderTest.Stats.ConnectActive.Load() != 1 {
				t.Errorf("max_connections %d: the host %v with %d connections, want unreachable with 1",
					limit, f.hostUnderTest.Liveness(), f.hostUnderTest.Stats.ConnectActive.Load())
			}
			f.hostUnderTest.MarkResponsive()
			if took := f.advanceUntilLivenessState(Responsive); (took == livenessTickInterval) != back {
				t.Errorf("max_connections %d: waited %v, want a prompt recovery = %v", limit, took, back)
			}
		})
	}
}

// TestProbesDoNotUseConnectionLimit verifies that a pending probe does not
// count against max_connections.
func TestProbesDoNotUseConnectionLimit(t *testing.T) {
	withLivenessFixture(t, compiled.Cluster{CircuitBreakers: compiled.CircuitBreakers{MaxConnections: 1}},
		func(f *livenessFixture) {
			f.setDialResult(time.Hour, nil)
			_, _ = f.hostUnderTest.Connect(context.Background(), nil)
			if dialed, _ := f.collectNewDialsAndLogs(); dialed != "0s 1.25s" {
				t.Fatalf(`dial times = %s, want "0s 1.25s" with a probe in progress`, dialed)
			}
			if !f.healthyHost.TryBeginTCPSession() || f.healthyHost.TryBeginTCPSession() {
				t.Error("TryBeginTCPSession() did not admit exactly one session, want one")
			}
		})
}

// simulateRequestsWithoutResponse simulates traffic to one hung host and one
// healthy host. For example, the arguments (5, 100, 2) leave 5 requests pending
// on the hung host. On the healthy host, they complete 100 requests and leave 2
// pending.
func (f *livenessFixture) simulateRequestsWithoutResponse(requests, responded, waiting int) {
	beginRequest(f.healthyHost) // so that the check observes both hosts
	time.Sleep(2 * time.Second)
	synctest.Wait()
	completeRequest(f.healthyHost)
	for range requests {
		beginRequest(f.hostUnderTest)
	}
	for i := range responded + waiting {
		beginRequest(f.healthyHost)
		if i < responded {
			completeRequest(f.healthyHost)
		}
	}
}

// TestThresholdForMarkingHostUnresponsive verifies how many requests must be
// stuck on an endpoint before it is marked as unresponsive. The number depends
// on how reliably the other endpoint responds. The probability that a healthy
// endpoint would have that many slow requests in a row must be below one in a
// million.
func TestThresholdForMarkingHostUnresponsive(t *testing.T) {
	for _, c := range []struct {
		policy                       compiled.LBPolicy
		requests, responded, waiting int
		unresponsive                 bool
	}{
		{compiled.Random, 3, 105, 0, true}, // 106³ < e¹⁴ < 107³
		{compiled.Random, 3, 104, 0, false},
		{compiled.Random, 2, 5000, 0, false},
		{compiled.Random, 5, 15, 0, true},
		{compiled.Random, 5, 14, 0, false},
		{compiled.Random, 21, 49, 50, true}, // half are pending at the other host too
		{compiled.Random, 20, 49, 50, false},
		{compiled.RingHash, 50, 500, 0, false},
		{compiled.Maglev, 50, 500, 0, false},
	} {
		withLivenessFixture(t, compiled.Cluster{LB: compiled.LBConfig{Policy: c.policy}}, func(f *livenessFixture) {
			f.simulateRequestsWithoutResponse(c.requests, c.responded, c.waiting)
			if took := f.advanceUntilLivenessState(Unresponsive); took != map[bool]time.Duration{
				true:  1250 * time.Millisecond,
				false: time.Minute,
			}[c.unresponsive] {
				t.Errorf("%+v: waited %v for the state, want unresponsive after 1.25s = %v", c, took, c.unresponsive)
			}
		})
	}
}

// TestUnresponsiveHostGetsPeriodicRequestToTestRecovery verifies that the load
// balancer sends one client request to an unresponsive endpoint every eight
// seconds, to check whether it has recovered. If an earlier request is still
// pending on the endpoint, the interval is one minute longer. A response marks
// the endpoint as responsive again.
func TestUnresponsiveHostGetsPeriodicRequestToTestRecovery(t *testing.T) {
	for waits, want := range map[bool]string{
		false: "7.75s 15.75s 23.75s 31.75s 39.75s 47.75s 55.75s 1m3.75s",
		true:  "1m7.75s",
	} {
		withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
			f.simulateRequestsWithoutResponse(5, 100, 0)
			f.advanceUntilLivenessState(Unresponsive)
			for i := 0; i < 4 || (i == 4 && !waits); i++ {
				f.hostUnderTest.EndRequest()
			}
			var tried []string
			for start := time.Now(); time.Since(start) < 70*time.Second; time.Sleep(livenessTickInterval) {
				for synctest.Wait(); ; {
					if h, _ := f.PickHost(&PickContext{}); h != f.hostUnderTest {
						break
					}
					tried = append(tried, time.Since(start).String())
				}
			}
			dialed, log := f.collectNewDialsAndLogs()
			got := strings.Join(tried, " ")
			if got != want {
				t.Errorf("tried at %s, want %s", got, want)
			}
			if dialed != "" {
				t.Errorf("dialed at %q, want no dials", dialed)
			}
			if want := "does not respond to requests"; !strings.Contains(log, want) {
				t.Errorf("log = %q, want it to contain %q", log, want)
			}
			f.hostUnderTest.MarkResponsive()
			took := f.advanceUntilLivenessState(Responsive)
			if took != livenessTickInterval || f.advanceUntilLivenessState(Unresponsive) != time.Minute {
				t.Errorf("recovered after %v and then the host %v, want %v and unresponsive after a minute",
					took, f.hostUnderTest.Liveness(), livenessTickInterval)
			}
		})
	}
}

// TestSlowEndpointGetsMoreTime tests an endpoint that is repeatedly marked as
// unresponsive and then responds after all. Each time, the proxy must wait
// longer for a response before it marks the endpoint again, up to five seconds.
func TestSlowEndpointGetsMoreTime(t *testing.T) {
	withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
		var took []time.Duration
		f.simulateRequestsWithoutResponse(20, 500, 0)
		for range 5 {
			took = append(took, f.advanceUntilLivenessState(Unresponsive))
			for range 20 {
				completeRequest(f.hostUnderTest)
			}
			beginRequest(f.healthyHost) // keep the liveness check running
			f.advanceUntilLivenessState(Responsive)
			completeRequest(f.healthyHost)
			for i := range 500 {
				if i < 20 {
					beginRequest(f.hostUnderTest)
				}
				beginRequest(f.healthyHost)
				completeRequest(f.healthyHost)
			}
		}
		if got := fmt.Sprint(took); got != "[1.25s 2s 4s 5s 5s]" {
			t.Errorf("times until unresponsive = %s, want [1.25s 2s 4s 5s 5s]", got)
		}
	})
}

// TestPingBackoffDuringIdleSession verifies that the proxy sends HTTP/2 PINGs
// at increasing intervals while a tunnel is open but the endpoint sends
// nothing. The PINGs must stop when the endpoint responds.
func TestPingBackoffDuringIdleSession(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		beginRequest(h)
		f.openTunnel(h)
		pingTimes := func(lasts time.Duration) (at []string) {
			for end := time.Now().Add(lasts); time.Now().Before(end); {
				time.Sleep(livenessTickInterval)
				synctest.Wait()
				f.manager.hboneConnPool.mu.Lock()
				if len(f.manager.hboneConnPool.pinged) > 0 {
					at = append(at, time.Since(f.startTime).String())
				}
				f.manager.hboneConnPool.mu.Unlock()
			}
			return at
		}
		if got := fmt.Sprint(pingTimes(3 * time.Minute)); got != "[500ms 7s 24.5s 1m17s 2m18.5s]" {
			f.t.Errorf("ping times = %s, want [500ms 7s 24.5s 1m17s 2m18.5s]", got)
		}
		h.MarkResponsive()
		if got := pingTimes(2 * time.Minute); got != nil {
			f.t.Errorf("ping times with no request pending = %s, want none", got)
		}
		beginRequest(h)
		if got := fmt.Sprint(pingTimes(10 * time.Second)); got != "[5m0.5s 5m7s]" {
			f.t.Errorf("ping times for the next request = %s, want [5m0.5s 5m7s]", got)
		}
	})
}

// TestUnreachableHostClosesIdleConnections verifies that the proxy closes its
// idle connections to a host when the host becomes unreachable. If the host's
// Kubernetes node has died, those connections are useless even after the node
// is replaced.
func TestUnreachableHostClosesIdleConnections(t *testing.T) {
	runWithFakeKubernetesNode(t, compiled.Cluster{}, func(f *fakeKubernetesNode, h *Host) {
		f.checkRequestUsesConn(h, nil, "1")
		f.setTunnelBehavior(1400*time.Millisecond, true)
		_, _ = h.Connect(context.Background(), nil)
		synctest.Wait()
		if h.Liveness() != Unreachable ||
			f.tunnels[0].closeDescription != "closed at 1.25s" {
			f.t.Errorf(`the host %v and its idle connection is %q, want unreachable and "closed at 1.25s"`,
				h.Liveness(), f.tunnels[0].closeDescription)
		} else if h.IsExcluded() {
			f.t.Error("the host is excluded, want it in use")
		}
	})
}

// TestMaxEjectionPercentIncludesUnresponsiveHosts verifies that
// max_ejection_percent limits the sum of the hosts that outlier detection
// ejects and the hosts that are skipped as unresponsive.
func TestMaxEjectionPercentIncludesUnresponsiveHosts(t *testing.T) {
	for _, c := range []struct {
		hosts   string // w: well, s: down, e: ejected, b: s and e
		percent uint32 // 0 if not set
		want    string // "a" marks an avoided host
	}{
		{"wsss", 0, ".aaa"}, {"ssss", 0, "...."}, {"esss", 0, "...."}, {"wbss", 0, "..aa"}, {"swww", 0, "a..."},
		{"wsss", 50, ".aa."}, {"wess", 50, "..a."}, {"wees", 50, "...."}, {"wsss", 49, ".a.."}, {"wsss", 200, ".aaa"},
	} {
		hosts, ejected := newWeightedHostSet(1, 1, 1, 1).hosts, 0
		for i, h := range hosts {
			// The previous value must not matter.
			h.liveness.excluded.Store(i%2 == 0)
			if c.hosts[i] == 's' || c.hosts[i] == 'b' {
				h.liveness.currentState.Store(int32(Unresponsive))
			}
			if c.hosts[i] == 'e' || c.hosts[i] == 'b' {
				h.outlierState.ejected.Store(true)
				ejected++
			}
		}
		markDownHostsAsExcluded(hosts, ejected,
			&compiled.OutlierDetection{LimitsUnresponsive: c.percent > 0, MaxEjectionPercent: c.percent})
		got := ""
		for _, h := range hosts {
			got += map[bool]string{true: "a", false: "."}[h.IsExcluded()]
		}
		if got != c.want {
			t.Errorf("%+v: excluded hosts = %s, want %v", c, got, c.want)
		}
	}
}

// TestLivenessLogIsRateLimited verifies that a zone failure produces at most
// twenty log lines per minute, and that the next line reports how many were
// suppressed.
func TestLivenessLogIsRateLimited(t *testing.T) {
	withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
		for _, c := range []struct {
			changes, lines int
			left           string
		}{
			{maxLivenessLogLines + 1, maxLivenessLogLines, ""},
			{maxLivenessLogLines, maxLivenessLogLines, "1\n"}, {1, 1, ""},
		} {
			for range c.changes {
				f.manager.livenessLog.logChange(f.hostUnderTest, Responsive)
				time.Sleep(time.Second)
			}
			_, log := f.collectNewDialsAndLogs()
			_, left, _ := strings.Cut(log, "further_lines_left_out=")
			if n := strings.Count(log, "\n"); n != c.lines {
				t.Errorf("%+v: log has %d lines, want %d:\n%s", c, n, c.lines, log)
			}
			if !strings.HasPrefix(left, c.left) || (left == "") != (c.left == "") {
				t.Errorf("%+v: further_lines_left_out = %q, want %q", c, left, c.left)
			}
			time.Sleep(time.Minute)
		}
	})
}

func TestDialTimeoutIsNoRecovery(t *testing.T) {
	for _, err := range []error{os.ErrDeadlineExceeded, context.DeadlineExceeded, syscall.ETIMEDOUT} {
		withLivenessFixture(t, compiled.Cluster{}, func(f *livenessFixture) {
			f.setDialResult(time.Millisecond, &net.OpError{Op: "dial", Err: err})
			if f.hostUnderTest.probeConnect() {
				t.Errorf("a dial that failed with %q counts as a response", err)
			}
		})
	}
}
