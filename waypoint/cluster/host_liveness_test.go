package cluster

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

// The tests in this file specify the behavior when endpoints go down. They use
// four endpoints, some of which accept no connections or send no responses, and
// clients that send requests continuously. They run on a fake clock.

// A fakePodBehavior is the behavior of a fake endpoint.
type fakePodBehavior int32

const (
	podHealthy fakePodBehavior = iota
	podDead                    // SYNs get no response
	podFrozen                  // accepts connections but never responds
)

// fakePods is a dialer for in-memory endpoints whose behavior the test
// controls.
type fakePods struct {
	behaviorsByAddr map[string]*atomic.Int32
	dialCounts      map[string]*atomic.Int32
	responseDelay   func(path string) time.Duration // nil means one millisecond
}

func (p *fakePods) setBehavior(h *Host, m fakePodBehavior) {
	p.behaviorsByAddr[h.EndpointKey].Store(int32(m))
}

func (p *fakePods) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	p.dialCounts[address].Add(1)
	for p.behaviorsByAddr[address].Load() == int32(podDead) {
		select { // simulate SYN retransmission
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(time.Second):
		}
	}
	ours, theirs := net.Pipe()
	go p.serve(address, theirs)
	return ours, nil
}

func (p *fakePods) serve(address string, c net.Conn) {
	defer func() { _ = c.Close() }()
	for r := bufio.NewReader(c); ; {
		q, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		took := time.Millisecond
		if p.responseDelay != nil {
			took = p.responseDelay(q.URL.Path)
		}
		time.Sleep(took)
		for p.behaviorsByAddr[address].Load() != int32(podHealthy) {
			time.Sleep(100 * time.Millisecond)
		}
		if _, err := c.Write([]byte("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")); err != nil {
			return
		}
	}
}

// withFakePods calls f with a cluster of four healthy pods, on a fake clock.
func withFakePods(t *testing.T, cfg *compiled.Cluster, f func(p *fakePods, c *Cluster)) {
	t.Helper()
	synctest.Test(t, func(*testing.T) {
		p := &fakePods{behaviorsByAddr: map[string]*atomic.Int32{}, dialCounts: map[string]*atomic.Int32{}}
		cfg.Name = "c"
		cfg.Endpoints = makeEndpoints(4)
		cfg.ConnectTimeout = 10 * time.Second
		cfg.CircuitBreakers = compiled.CircuitBreakers{
			MaxConnections: noCircuitBreakerLimit,
			MaxPending:     noCircuitBreakerLimit,
			MaxRequests:    noCircuitBreakerLimit,
			MaxRetries:     noCircuitBreakerLimit,
		}
		for _, e := range cfg.Endpoints {
			p.behaviorsByAddr[e.Key] = &atomic.Int32{}
			p.dialCounts[e.Key] = &atomic.Int32{}
		}
		m := NewManager(Options{Dialer: p})
		m.Update(&compiled.Config{Clusters: map[string]*compiled.Cluster{"c": cfg}})
		f(p, m.Get("c"))
		for _, h := range m.Get("c").Hosts() {
			p.setBehavior(h, podHealthy)
		}
		time.Sleep(time.Minute)
		m.Close()
	})
}

// pickHostAndSendRequest picks a host and sends it a request, as package
// exchange does. The request times out after 20 seconds.
func pickHostAndSendRequest(c *Cluster, path string) (*Host, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for {
		h, err := c.PickHost(&PickContext{})
		if err != nil {
			return nil, err
		}
		h.BeginRequest()
		l, ok := h.TryAcquireStream(message.HTTP11, nil)
		if !ok {
			l, err = h.AcquireStream(ctx, message.HTTP11, nil)
		}
		if err != nil {
			h.EndRequest()
			if errors.Is(err, ErrHostUnreachable) {
				continue
			}
			return h, err
		}
		stop := context.AfterFunc(ctx, func() { l.Stream.Reset(message.Cancel) })
		head := &message.Head{Method: "GET", Scheme: "http", Authority: "a", Path: path}
		_ = l.Stream.WriteHead(head, true) // ReadHead reports any error
		_ = l.Stream.Flush()
		if _, err = l.Stream.ReadHead(head); err == nil {
			h.Stats.RequestsSuccess.Add(1)
			h.ReportResponse(head.Status)
		}
		stop()
		l.Release()
		h.EndRequest()
		return h, err
	}
}

// generateLoad sends requests at a fixed interval for the given duration. It
// returns the number of requests per host, and the number that failed or took
// more than half a second.
func generateLoad(c *Cluster, duration, every time.Duration, path string) (served map[*Host]int, slow int) {
	served = map[*Host]int{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(every) {
		wg.Go(func() {
			start := time.Now()
			h, err := pickHostAndSendRequest(c, path)
			mu.Lock()
			defer mu.Unlock()
			served[h]++
			if err != nil || time.Since(start) > 500*time.Millisecond {
				slow++
			}
		})
	}
	wg.Wait()
	return served, slow
}

// TestDownEndpointsAreAvoided verifies that requests avoid endpoints within two
// seconds after they go down, so that fewer than one request in 200 is slow.
// Such an endpoint is probed only occasionally, and is used again within ten
// seconds after it recovers.
func TestDownEndpointsAreAvoided(t *testing.T) {
	for name, modes := range map[string][]fakePodBehavior{
		"a dead node": {podDead}, "two dead nodes": {podDead, podDead}, "a process that hangs": {podFrozen},
		"two that hang": {podFrozen, podFrozen}, "one of each": {podDead, podFrozen},
	} {
		t.Run(name, func(t *testing.T) {
			withFakePods(t, &compiled.Cluster{}, func(p *fakePods, c *Cluster) {
				generateLoad(c, 2*time.Second, 5*time.Millisecond, "/")
				hosts := c.Hosts()[:len(modes)]
				for i, h := range hosts {
					p.setBehavior(h, modes[i])
				}
				begin := time.Now()
				generateLoad(c, 2*time.Second, 5*time.Millisecond, "/")
				t.Logf("clients of the first two seconds were done after %v", time.Since(begin))
				for i, h := range hosts {
					if want := map[fakePodBehavior]HostLiveness{podDead: Unreachable,
						podFrozen: Unresponsive}[modes[i]]; h.Liveness() != want || !h.IsExcluded() {
						t.Errorf("%s: %v, avoided %v, want: %v", h.EndpointKey, h.Liveness(), h.IsExcluded(), want)
					}
					p.dialCounts[h.EndpointKey].Store(0)
				}
				served, slow := generateLoad(c, 30*time.Second, 10*time.Millisecond, "/")
				if slow > 3000/200 {
					t.Errorf("%d of 3000 requests were slow, want at most 15", slow)
				}
				for _, h := range hosts {
					if n := served[h] + int(p.dialCounts[h.EndpointKey].Load()); n > 10 {
						t.Errorf("down host %s got %d requests and dials in 30s, want at most 10", h.EndpointKey, n)
					}
					p.setBehavior(h, podHealthy)
				}
				generateLoad(c, 10*time.Second, 10*time.Millisecond, "/")
				if served, slow = generateLoad(c, 5*time.Second, 5*time.Millisecond, "/"); slow > 0 {
					t.Errorf("%d requests were slow with all hosts healthy, want 0", slow)
				}
				for _, h := range hosts {
					if served[h] < 150 {
						t.Errorf("recovered host %s served %d of 1000 requests, want at least 150",
							h.EndpointKey, served[h])
					}
				}
			})
		})
	}
}

// TestPendingDialMovesToAnotherHost verifies that a request that is waiting for
// a connection picks another host when its endpoint turns out to be
// unreachable.
func TestPendingDialMovesToAnotherHost(t *testing.T) {
	withFakePods(t, &compiled.Cluster{}, func(p *fakePods, c *Cluster) {
		for _, h := range c.Hosts()[:3] {
			p.setBehavior(h, podDead)
		}
		start := time.Now()
		for range 20 {
			if _, err := pickHostAndSendRequest(c, "/"); err != nil {
				t.Error(err)
			}
		}
		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("20 requests with one of four endpoints alive took %v, want at most 5s", took)
		}
	})
}

// TestSlowResponsesDoNotMarkHostDown verifies that long-running requests do not
// mark a host as down, whether there are few or many of them.
func TestSlowResponsesDoNotMarkHostDown(t *testing.T) {
	for name, every := range map[string]time.Duration{"many": 20 * time.Millisecond, "few": 3 * time.Second} {
		t.Run(name, func(t *testing.T) {
			withFakePods(t, &compiled.Cluster{}, func(p *fakePods, c *Cluster) {
				p.responseDelay = func(path string) time.Duration {
					if path == "/poll" {
						return 15 * time.Second
					}
					return time.Millisecond
				}
				var wg sync.WaitGroup
				for path, every := range map[string]time.Duration{"/poll": every, "/": 100 * time.Millisecond} {
					wg.Go(func() { generateLoad(c, 2*time.Minute, every, path) })
				}
				done := make(chan struct{})
				go func() {
					wg.Wait()
					close(done)
				}()
				for {
					select {
					case <-done:
						return
					case <-time.After(100 * time.Millisecond):
						if i := slices.IndexFunc(c.Hosts(), func(h *Host) bool {
							return h.Liveness() != Responsive
						}); i >= 0 {
							t.Fatalf("a slow host %v, want it responsive", c.Hosts()[i].Liveness())
						}
					}
				}
			})
		})
	}
}

// TestNoHostIsAvoidedWhenAllAreDown verifies that no request is rejected and
// all hosts get requests when all of them are down.
func TestNoHostIsAvoidedWhenAllAreDown(t *testing.T) {
	withFakePods(t, &compiled.Cluster{LB: compiled.LBConfig{Policy: compiled.Random}}, func(p *fakePods, c *Cluster) {
		for _, h := range c.Hosts() {
			p.setBehavior(h, podDead)
		}
		go generateLoad(c, 5*time.Second, 100*time.Millisecond, "/")
		time.Sleep(5 * time.Second)
		for key, part := range measurePickDistribution(t, c, 4000) {
			if !approxEqual(part, 0.25) {
				t.Errorf("share of %s = %.2f, want 0.25", key, part)
			}
		}
		for _, h := range c.Hosts() {
			if h.Liveness() != Unreachable || h.IsExcluded() {
				t.Errorf("%s: %v, avoided: %v, want unreachable and not avoided",
					h.EndpointKey, h.Liveness(), h.IsExcluded())
			}
		}
	})
}

// TestHostsRecoverTogetherAfterOutage verifies that all hosts return to service
// at about the same time after all of them were down. Otherwise the first host
// to recover would receive all the traffic for a long time.
func TestHostsRecoverTogetherAfterOutage(t *testing.T) {
	withFakePods(t, &compiled.Cluster{}, func(p *fakePods, c *Cluster) {
		for _, h := range c.Hosts() {
			p.setBehavior(h, podDead)
		}
		go generateLoad(c, 32*time.Second, 20*time.Millisecond, "/")
		time.Sleep(30 * time.Second)
		for _, h := range c.Hosts() {
			if h.Liveness() != Unreachable {
				t.Errorf("%s: Liveness() = %v, want Unreachable", h.EndpointKey, h.Liveness())
			}
			p.setBehavior(h, podHealthy)
		}
		time.Sleep(2 * time.Second)
		if got := measurePickDistribution(t, c, 1000); len(got) != 4 {
			t.Errorf("picks two seconds after the outage = %v, want all four hosts", got)
		}
	})
}

// TestMaxEjectionPercentLimitsSkippedHosts verifies that an explicit
// max_ejection_percent limits how many unresponsive hosts the load balancer
// skips, and that it skips none in panic mode.
func TestMaxEjectionPercentLimitsSkippedHosts(t *testing.T) {
	bound, free := testOutlierConfig(), testOutlierConfig()
	bound.MaxEjectionPercent = 25
	bound.LimitsUnresponsive = true
	for name, tt := range map[string]struct {
		cfg  compiled.Cluster
		want int
	}{
		"max_ejection_percent":     {compiled.Cluster{Outlier: bound}, 1},
		"its default is no demand": {compiled.Cluster{Outlier: free}, 2},
		"healthy_panic_threshold":  {compiled.Cluster{LB: compiled.LBConfig{PanicThreshold: 60}}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withFakePods(t, &tt.cfg, func(p *fakePods, c *Cluster) {
				for _, h := range c.Hosts()[:2] {
					p.setBehavior(h, podDead)
				}
				generateLoad(c, 5*time.Second, 10*time.Millisecond, "/")
				avoided := 0
				for _, h := range c.Hosts() {
					if h.IsExcluded() {
						avoided++
					}
				}
				if got := measurePickDistribution(t, c, 1000); avoided != tt.want || len(got) != 4-tt.want {
					t.Errorf("%d are avoided, want %d; requests go to %v", avoided, tt.want, got)
				}
			})
		})
	}
}
