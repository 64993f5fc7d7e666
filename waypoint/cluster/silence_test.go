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
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// The specification of what happens when endpoints fall silent: four endpoints, some of which take no connections or answer nothing, and clients
// that send requests all the time. Time is simulated.

// mode is how an endpoint behaves.
type mode int32

const (
	well   mode = iota
	dead        // nobody answers a SYN
	frozen      // the kernel takes connections, and the process does not run
)

// pods are endpoints that can be dialled.
type pods struct {
	modes map[string]*atomic.Int32
	dials map[string]*atomic.Int32
	took  func(path string) time.Duration // for an answer; nil: a millisecond
}

func (p *pods) set(h *Host, m mode) { p.modes[h.Key].Store(int32(m)) }

func (p *pods) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	p.dials[address].Add(1)
	for p.modes[address].Load() == int32(dead) {
		select { // a SYN is sent again now and then
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(time.Second):
		}
	}
	ours, theirs := net.Pipe()
	go p.serve(address, theirs)
	return ours, nil
}

func (p *pods) serve(address string, c net.Conn) {
	defer func() { _ = c.Close() }()
	for r := bufio.NewReader(c); ; {
		q, err := http.ReadRequest(r)
		if err != nil {
			return
		}
		took := time.Millisecond
		if p.took != nil {
			took = p.took(q.URL.Path)
		}
		time.Sleep(took)
		for p.modes[address].Load() != int32(well) {
			time.Sleep(100 * time.Millisecond)
		}
		if _, err := c.Write([]byte("HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")); err != nil {
			return
		}
	}
}

// mesh runs f with a clock of its own, and a cluster of four pods that are well.
func mesh(t *testing.T, cfg *compiled.Cluster, f func(p *pods, c *Cluster)) {
	t.Helper()
	synctest.Test(t, func(*testing.T) {
		p := &pods{modes: map[string]*atomic.Int32{}, dials: map[string]*atomic.Int32{}}
		cfg.Name, cfg.Endpoints, cfg.ConnectTimeout = "c", many(4), 10*time.Second
		cfg.Limits = compiled.CircuitBreakers{MaxConnections: unlimited, MaxPending: unlimited, MaxRequests: unlimited, MaxRetries: unlimited}
		for _, e := range cfg.Endpoints {
			p.modes[e.Key], p.dials[e.Key] = &atomic.Int32{}, &atomic.Int32{}
		}
		m := NewManager(Options{Dialer: p})
		m.Update(&compiled.Program{Clusters: map[string]*compiled.Cluster{"c": cfg}})
		f(p, m.Get("c"))
		for _, h := range m.Get("c").Hosts() {
			p.set(h, well)
		}
		time.Sleep(time.Minute)
		m.Close()
	})
}

// request sends one, as the exchange does, to whom the cluster picks. Its client waits for 20 seconds.
func request(c *Cluster, path string) (*Host, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for {
		h, err := c.Pick(&PickContext{})
		if err != nil {
			return nil, err
		}
		h.Begin()
		l, ok := h.TryAcquire(message.HTTP11, nil)
		if !ok {
			l, err = h.Acquire(ctx, message.HTTP11, nil)
		}
		if err != nil {
			h.End()
			if errors.Is(err, ErrSilent) {
				continue
			}
			return h, err
		}
		stop := context.AfterFunc(ctx, func() { l.Stream.Reset(message.Cancel) })
		head := &message.Head{Method: "GET", Scheme: "http", Authority: "a", Path: path}
		_ = l.Stream.WriteHead(head, true) // an error shows in the next line
		_ = l.Stream.Flush()
		if _, err = l.Stream.ReadHead(head); err == nil {
			h.Stats.RequestsSuccess.Add(1)
			h.ReportAnswer(head.Status)
		}
		stop()
		l.Release()
		h.End()
		return h, err
	}
}

// load sends a request every so often, and returns how many went to whom, and how many of them took more than half a second or failed.
func load(c *Cluster, lasts, every time.Duration, path string) (served map[*Host]int, slow int) {
	served = map[*Host]int{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for end := time.Now().Add(lasts); time.Now().Before(end); time.Sleep(every) {
		wg.Go(func() {
			start := time.Now()
			h, err := request(c, path)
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

// After two seconds requests avoid a silent endpoint, however many there are of them: less than one in 200 is slow. It hears from us now and then, and is
// back within ten seconds when it answers.
func TestSilentEndpointsAreAvoided(t *testing.T) {
	for name, silent := range map[string][]mode{
		"a dead node": {dead}, "two dead nodes": {dead, dead}, "a process that hangs": {frozen}, "two that hang": {frozen, frozen}, "one of each": {dead, frozen},
	} {
		t.Run(name, func(t *testing.T) {
			mesh(t, &compiled.Cluster{}, func(p *pods, c *Cluster) {
				load(c, 2*time.Second, 5*time.Millisecond, "/")
				hosts := c.Hosts()[:len(silent)]
				for i, h := range hosts {
					p.set(h, silent[i])
				}
				begin := time.Now()
				load(c, 2*time.Second, 5*time.Millisecond, "/")
				t.Logf("clients of the first two seconds were done after %v", time.Since(begin))
				for i, h := range hosts {
					if want := map[mode]Silence{dead: Unreachable, frozen: Mute}[silent[i]]; h.Silence() != want || !h.Avoided() {
						t.Errorf("%s: %v, avoided %v, want: %v", h.Key, h.Silence(), h.Avoided(), want)
					}
					p.dials[h.Key].Store(0)
				}
				served, slow := load(c, 30*time.Second, 10*time.Millisecond, "/")
				if slow > 3000/200 {
					t.Errorf("%d of 3000 requests are slow", slow)
				}
				for _, h := range hosts {
					if n := served[h] + int(p.dials[h.Key].Load()); n > 10 {
						t.Errorf("%s was asked %d times in half a minute", h.Key, n)
					}
					p.set(h, well)
				}
				load(c, 10*time.Second, 10*time.Millisecond, "/")
				if served, slow = load(c, 5*time.Second, 5*time.Millisecond, "/"); slow > 0 {
					t.Errorf("%d requests are slow when all are well", slow)
				}
				for _, h := range hosts {
					if served[h] < 150 {
						t.Errorf("%s is responding again, and serves %d of 1000 requests", h.Key, served[h])
					}
				}
			})
		})
	}
}

// A request that waits for a connection to an endpoint that turns out to be silent goes to another one.
func TestWhoWaitsMovesOn(t *testing.T) {
	mesh(t, &compiled.Cluster{}, func(p *pods, c *Cluster) {
		for _, h := range c.Hosts()[:3] {
			p.set(h, dead)
		}
		start := time.Now()
		for range 20 {
			if _, err := request(c, "/"); err != nil {
				t.Error(err)
			}
		}
		if took := time.Since(start); took > 5*time.Second {
			t.Errorf("20 requests with one of four endpoints alive: %v", took)
		}
	})
}

// Requests that take long are no silence, be they few or all.
func TestSlowAnswersAreNoSilence(t *testing.T) {
	for name, every := range map[string]time.Duration{"many": 20 * time.Millisecond, "few": 3 * time.Second} {
		t.Run(name, func(t *testing.T) {
			mesh(t, &compiled.Cluster{}, func(p *pods, c *Cluster) {
				p.took = func(path string) time.Duration {
					if path == "/poll" {
						return 15 * time.Second
					}
					return time.Millisecond
				}
				var wg sync.WaitGroup
				for path, every := range map[string]time.Duration{"/poll": every, "/": 100 * time.Millisecond} {
					wg.Go(func() { load(c, 2*time.Minute, every, path) })
				}
				done := make(chan struct{})
				go func() { wg.Wait(); close(done) }()
				for {
					select {
					case <-done:
						return
					case <-time.After(100 * time.Millisecond):
						if i := slices.IndexFunc(c.Hosts(), func(h *Host) bool { return h.Silence() != Answering }); i >= 0 {
							t.Fatalf("taken for silent: %v", c.Hosts()[i].Silence())
						}
					}
				}
			})
		})
	}
}

// When all are silent nobody is refused, and all get requests.
func TestAllSilent(t *testing.T) {
	mesh(t, &compiled.Cluster{LB: compiled.LB{Policy: compiled.Random}}, func(p *pods, c *Cluster) {
		for _, h := range c.Hosts() {
			p.set(h, dead)
		}
		go load(c, 5*time.Second, 100*time.Millisecond, "/")
		time.Sleep(5 * time.Second)
		for key, part := range share(t, c, 4000) {
			if !near(part, 0.25) {
				t.Errorf("%s gets %.2f", key, part)
			}
		}
		for _, h := range c.Hosts() {
			if h.Silence() != Unreachable || h.Avoided() {
				t.Errorf("%s: %v, avoided: %v", h.Key, h.Silence(), h.Avoided())
			}
		}
	})
}

// After an outage that concerned all of them, the first one that is back does not serve alone for long.
func TestAllAreBackAtOnce(t *testing.T) {
	mesh(t, &compiled.Cluster{}, func(p *pods, c *Cluster) {
		for _, h := range c.Hosts() {
			p.set(h, dead)
		}
		go load(c, 32*time.Second, 20*time.Millisecond, "/")
		time.Sleep(30 * time.Second)
		for _, h := range c.Hosts() {
			if h.Silence() != Unreachable {
				t.Errorf("%s: %v", h.Key, h.Silence())
			}
			p.set(h, well)
		}
		time.Sleep(2 * time.Second)
		if got := share(t, c, 1000); len(got) != 4 {
			t.Errorf("after two seconds requests go to %v", got)
		}
	})
}

// The configuration has the last word: as many are avoided as max_ejection_percent allows, if it is set, and none when a priority panics.
func TestConfigurationBoundsWhoIsAvoided(t *testing.T) {
	bound, free := detection(), detection()
	bound.MaxEjectionPercent, bound.BoundsSilence = 25, true
	for name, tt := range map[string]struct {
		cfg  compiled.Cluster
		want int
	}{
		"max_ejection_percent":     {compiled.Cluster{Outlier: bound}, 1},
		"its default is no demand": {compiled.Cluster{Outlier: free}, 2},
		"healthy_panic_threshold":  {compiled.Cluster{LB: compiled.LB{PanicThreshold: 60}}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			mesh(t, &tt.cfg, func(p *pods, c *Cluster) {
				for _, h := range c.Hosts()[:2] {
					p.set(h, dead)
				}
				load(c, 5*time.Second, 10*time.Millisecond, "/")
				avoided := 0
				for _, h := range c.Hosts() {
					if h.Avoided() {
						avoided++
					}
				}
				if got := share(t, c, 1000); avoided != tt.want || len(got) != 4-tt.want {
					t.Errorf("%d are avoided, want %d; requests go to %v", avoided, tt.want, got)
				}
			})
		})
	}
}
