package bench

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/proxyproc"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
)

// Lab is where measurements are taken: identities and loopback addresses of this process's own.
type Lab struct {
	// Warm and Window are how long load runs before and in a measurement.
	Warm, Window time.Duration
	// ProxyCPUs are the processors of the proxies; empty: all.
	ProxyCPUs []int
	// Profiles is the directory for profiles of subjects that have them: CPU in the window, heap at its end. It costs them
	// something. Empty: none.
	Profiles string

	ca                    *testmesh.CA
	client, pod, waypoint *testmesh.Identity
	stranger              *testmesh.Identity // whom a policy with Principal refuses
	network               func(host byte) netip.Addr
}

// NewLab makes a lab.
func NewLab() (*Lab, error) {
	ca, err := testmesh.NewCA()
	if err != nil {
		return nil, err
	}
	l := &Lab{Warm: time.Second, Window: 3 * time.Second, ca: ca}
	for account, id := range map[string]**testmesh.Identity{"client": &l.client, "helloworld": &l.pod, "waypoint": &l.waypoint, "stranger": &l.stranger} {
		if *id, err = ca.Issue("default", account); err != nil {
			return nil, err
		}
	}
	// All of 127.0.0.0/8 is loopback on Linux. A network of our own lets several labs run on one machine.
	pid := os.Getpid()
	l.network = func(host byte) netip.Addr {
		return netip.AddrFrom4([4]byte{127, 64 | byte(pid>>8&63), byte(pid), host})
	} //nolint:gosec // truncated on purpose
	return l, nil
}

// Sample is one measurement. Figures that a row does not have are 0.
type Sample struct {
	Row     string    `json:"row"`
	Subject string    `json:"subject"`
	Round   int       `json:"round"`
	At      time.Time `json:"at"`

	Requests         uint64  `json:"requests,omitempty"`
	Seconds          float64 `json:"seconds,omitempty"`
	RequestsPerSec   float64 `json:"requests_per_second,omitempty"`
	CPUMicrosPerReq  float64 `json:"cpu_us_per_request,omitempty"` // user and system time of the proxy
	P50Micros        float64 `json:"p50_us,omitempty"`
	P99Micros        float64 `json:"p99_us,omitempty"`
	P999Micros       float64 `json:"p999_us,omitempty"`
	GeneratorLateP99 float64 `json:"generator_late_p99_us,omitempty"` // open loop: the part of the latency that is not the proxy's

	GigabitsPerSecond    float64 `json:"gbps,omitempty"` // of bodies
	CPUMicrosPerMegabyte float64 `json:"cpu_us_per_mb,omitempty"`

	AllocsPerReq float64 `json:"allocs_per_request,omitempty"` // of proxies that tell
	// Scaling is the throughput on two cores to that on one.
	Scaling float64 `json:"scaling,omitempty"`

	// FarSeconds is how long a body takes over a distance, and DirectSeconds how long without a proxy between client and pod.
	FarSeconds    float64 `json:"far_s,omitempty"`
	DirectSeconds float64 `json:"far_direct_s,omitempty"`

	ReadySeconds   float64 `json:"ready_s,omitempty"`            // from the process's start until it is ready
	ReadyCPU       float64 `json:"ready_cpu_s,omitempty"`        // of the proxy until then
	EndpointMillis float64 `json:"endpoint_change_ms,omitempty"` // from the push of a changed endpoint until it is in force
	ServiceMillis  float64 `json:"service_added_ms,omitempty"`   // from the push of a new service until it answers

	ProxyPercent float64 `json:"proxy_percent,omitempty"` // of one processor, by the proxy
	LoadPercent  float64 `json:"load_percent,omitempty"`  // of one processor, by load and backend
	OtherPercent float64 `json:"other_percent,omitempty"` // of the proxy's processors, by neither: the machine's noise

	Memory              proxyproc.Memory `json:"memory"`
	UpstreamConnections int64            `json:"upstream_connections"` // HBONE connections to the pod, since the start
	UpstreamTunnels     int64            `json:"upstream_tunnels"`     // CONNECTs that the pod answered, since the start
}

// session is one measurement under way.
type session struct {
	lab    *Lab
	cpus   []int // of the proxy; empty: all
	shared bool  // some of them are the load's too
	proxy  proxyproc.Proxy
	target load.Target
	get    *load.Request
	conns  []*load.Conn
	sample *Sample

	begin, end usage
	err        error // of reading usage
	profiling  sync.WaitGroup
}

type usage struct {
	proxy, own, busy time.Duration
	allocs           uint64
}

// Measure starts a proxy, checks that it answers as it should, and runs the row. A row that cannot be measured here, or with
// this subject, gives a *LeftOut.
func (l *Lab) Measure(ctx context.Context, s proxyproc.Subject, row Row) (*Sample, error) {
	if row.measure != nil {
		return row.measure(ctx, l, s, row)
	}
	return l.measure(ctx, s, row, l.ProxyCPUs, false)
}

// measure runs a row with the proxy on these processors; shared: some of them are the load's too.
func (l *Lab) measure(ctx context.Context, s proxyproc.Subject, row Row, cpus []int, shared bool) (sample *Sample, err error) {
	ctx, cancel := context.WithTimeout(ctx, l.Warm+l.Window+5*time.Minute)
	defer cancel()
	c := testmesh.Config{Listen: l.network(3), Pod: l.network(2), VIP: netip.AddrFrom4([4]byte{10, 96, 0, 1}), Policy: row.Policy, Port: row.Port}
	b, err := backend.Start(netip.AddrPortFrom(c.Pod, testmesh.HBONEPort).String(), netip.AddrPortFrom(c.Pod, testmesh.ServicePort).String(),
		l.pod.TLS(l.waypoint.SPIFFE))
	if err != nil {
		return nil, err
	}
	defer b.Close()
	target := load.Target{
		Addr: c.Address(), TLS: l.client.TLS(l.waypoint.SPIFFE), Authority: c.Authority(), Service: "helloworld:8080",
		Local: &net.TCPAddr{IP: l.network(1).AsSlice()},
	}
	get := usual(target)
	if row.Tokens {
		if err := useTokens(&c, get); err != nil {
			return nil, err
		}
	}
	if row.filter != nil {
		e := extension{isEnvoy: s.Vanilla, config: &c, target: target, request: get, backend: b, processor: netip.AddrPortFrom(l.network(5), 0)}
		defer e.close()
		if err := row.filter(ctx, &e); err != nil {
			return nil, err
		}
	}
	setup := proxyproc.Setup{Config: c, Identity: l.waypoint, RootPEM: l.ca.RootPEM, Client: l.network(1), CPUs: cpus}
	told, err := l.listen(row, &setup)
	if err != nil {
		return nil, err
	}
	defer told.close()
	if why := s.Lacks(setup); why != "" {
		return nil, &LeftOut{Row: row.Name, Subject: s.Name, Reason: why}
	}
	proxy, err := s.Start(ctx, setup)
	if err != nil {
		return nil, errors.Join(err, told.words())
	}
	defer func() {
		if stopped := proxy.Stop(); stopped != nil {
			err = errors.Join(err, stopped)
		}
	}()
	if shared {
		// What a request waits for the load is not the proxy's. Without the right to this the figure is worse than it should be.
		_ = proxyproc.Prefer(true)
		defer func() { _ = proxyproc.Prefer(false) }()
	}
	se := &session{
		lab: l, cpus: cpus, shared: shared, proxy: proxy, target: target, get: get,
		sample: &Sample{Row: row.Name, Subject: s.Name, At: time.Now().UTC()},
	}
	defer func() { load.CloseAll(se.conns) }()
	if err := se.warm(ctx, row.warm); err != nil {
		return nil, errors.Join(fmt.Errorf("%s does not answer as it should: %w\n%s", s.Name, err, proxy.Log()), told.words())
	}
	runtime.GC() // the set-up's garbage is not the load's
	err = row.run(ctx, se)
	se.profiling.Wait()
	if err != nil {
		return nil, err
	}
	if err := errors.Join(se.err, b.Err(), told.all(ctx, b.Requests())); err != nil {
		return nil, err
	}
	if se.sample.Memory == (proxyproc.Memory{}) {
		if se.sample.Memory, err = proxyproc.MemoryOf(proxy.PID()); err != nil {
			return nil, err
		}
	}
	se.sample.UpstreamConnections, se.sample.UpstreamTunnels = b.Connections(), b.Tunnels()
	return se.sample, nil
}

func (s *session) window() load.Window {
	return load.Window{
		Warm: s.lab.Warm, Measure: s.lab.Window,
		Begin: func() { s.profile("profile", s.lab.Window); s.begin = s.usage() },
		End:   func() { s.end = s.usage(); s.profile("heap", 0) },
	}
}

// profile fetches a profile in the background.
func (s *session) profile(kind string, length time.Duration) {
	s.profiling.Go(func() { s.lab.profile(s.proxy, s.sample, kind, length) })
}

// profile fetches a profile, if that is wanted and can be had.
func (l *Lab) profile(proxy proxyproc.Proxy, sample *Sample, kind string, length time.Duration) {
	p, ok := proxy.(proxyproc.Profiler)
	if !ok || l.Profiles == "" {
		return
	}
	name := filepath.Join(l.Profiles, sample.Subject+"-"+sample.Row+"."+kind+".pprof")
	text, err := p.Profile(kind, length)
	if err == nil {
		err = os.WriteFile(name, text, 0o644) //nolint:gosec // nothing secret
	}
	if err != nil {
		slog.Warn("no profile", "kind", kind, "error", err)
	}
}

func (s *session) usage() (u usage) {
	var errs [4]error
	u.proxy, errs[0] = proxyproc.CPU(s.proxy.PID())
	u.own, errs[1] = proxyproc.CPUWithEnded(os.Getpid()) // a program that makes the load, too
	u.busy, errs[2] = proxyproc.Busy(s.cpus)
	if a, ok := s.proxy.(proxyproc.Allocator); ok {
		u.allocs, errs[3] = a.Allocations()
	}
	s.err = errors.Join(append(errs[:], s.err)...)
	return u
}

var errNoAnswer = errors.New("not one request was answered in time")

// take fills the sample from a run.
func (s *session) take(r *load.Result, err error) error {
	if err != nil {
		return err
	}
	if r.Requests == 0 {
		return errNoAnswer
	}
	micros := func(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }
	percent := func(d time.Duration) float64 { return 100 * d.Seconds() / r.Elapsed.Seconds() }
	o := s.sample
	o.Requests, o.Seconds, o.RequestsPerSec = r.Requests, r.Elapsed.Seconds(), r.Rate()
	proxy := s.end.proxy - s.begin.proxy
	o.CPUMicrosPerReq = micros(proxy) / float64(r.Requests)
	o.P50Micros, o.P99Micros, o.P999Micros = micros(r.Latency.Quantile(0.5)), micros(r.Latency.Quantile(0.99)), micros(r.Latency.Quantile(0.999))
	if r.Late != nil {
		o.GeneratorLateP99 = micros(r.Late.Quantile(0.99))
	}
	o.AllocsPerReq = float64(s.end.allocs-s.begin.allocs) / float64(r.Requests)
	o.ProxyPercent, o.LoadPercent = percent(proxy), percent(s.end.own-s.begin.own)
	if len(s.cpus) > 0 { // else the load is among the others
		o.OtherPercent = percent(s.end.busy-s.begin.busy) - o.ProxyPercent
		if s.shared {
			o.OtherPercent -= o.LoadPercent
		}
	}
	return nil
}
