package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/promfunc"
)

// Options are the addresses, as for net.Listen; "" leaves a port out, and port 0 takes any.
type Options struct {
	AdminAddr      string // 127.0.0.1:15000; must be loopback
	StatusAddr     string // :15020
	HealthAddr     string // :15021
	PrometheusAddr string // :15090
	// Logger takes what the pages have to say; default slog.Default().
	Logger *slog.Logger
}

// Server serves the ports.
type Server struct {
	sources Sources
	log     *slog.Logger
	loggers *loggerLevels
	// inclusion is what is asked for of statistics that are not always kept.
	optionalStats statsMatcher
	// unhealthy is set by POST /healthcheck/fail.
	unhealthy atomic.Bool
	// probed is what the log has said last of a readiness probe, and startup how long it took to be ready; nil: it has not been yet.
	lastProbeLog    atomic.Value
	startupDuration atomic.Pointer[time.Duration]
	// firstProbe runs at the kubelet's first successful probe.
	firstProbe sync.Once

	admin, status, health, prometheus portServer
}

// port is one of the four.
type portServer struct {
	name, address string
	server        *http.Server
	listener      net.Listener // nil: left out, or not bound yet
}

func (s *Server) ports() []*portServer {
	return []*portServer{&s.admin, &s.status, &s.health, &s.prometheus}
}

// New makes a Server and registers its figures in the proxy's registry. Nothing is bound yet.
func New(src Sources, o Options) *Server {
	s := &Server{
		sources: src, log: cmp.Or(o.Logger, slog.Default()), loggers: newLoggerLevels(src.LogLevel),
		optionalStats: newStatsMatcher(src.StatsInclusion),
	}
	s.admin = portServer{name: "admin", address: o.AdminAddr, server: newHTTPServer(s.adminHandler(), s.log)}
	s.status = portServer{name: "status", address: o.StatusAddr, server: newHTTPServer(s.statusHandler(), s.log)}
	s.health = portServer{name: "health", address: o.HealthAddr, server: newHTTPServer(s.healthHandler(), s.log)}
	s.prometheus = portServer{
		name: "prometheus", address: o.PrometheusAddr, server: newHTTPServer(s.prometheusHandler(), s.log),
	}
	s.registerStats()
	s.registerOptionalStats()
	src.Registry().Agent.MustRegister(promfunc.NewCollector("", s.agentMetrics()))
	return s
}

// Listen binds the addresses. Run does it if it was not done; whoever wants to ask for [Server.AdminAddr] and its like, or to Close, calls it before Run.
func (s *Server) Listen() (err error) {
	for _, p := range s.ports() {
		if p.address == "" || p.listener != nil {
			continue
		}
		if p.listener, err = net.Listen("tcp", p.address); err != nil {
			s.Close()
			return fmt.Errorf("admin: %s port: %w", p.name, err)
		}
		if p == &s.admin && !p.addr().(*net.TCPAddr).IP.IsLoopback() {
			s.Close()
			return fmt.Errorf(
				"admin: address %s must be a loopback address, because the admin port has no authentication", p.address)
		}
	}
	return nil
}

// newHTTPServer bounds what a client can hold up. The health and metrics ports are open to the whole cluster.
func newHTTPServer(h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler: h,
		// Heads are small and come at once; a minute of idling covers the intervals of probes and scrapes.
		ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 64 << 10,
		// Scrapers that break off are not worth more than debug.
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
}

// Run binds the ports if need be and serves them until ctx ends (then it returns nil) or one of them fails.
func (s *Server) Run(ctx context.Context) error {
	if err := s.Listen(); err != nil {
		return err
	}
	failed := make(chan error, len(s.ports()))
	for _, p := range s.ports() {
		if p.listener == nil {
			continue
		}
		go func() {
			if err := p.server.Serve(p.listener); !errors.Is(err, http.ErrServerClosed) {
				failed <- fmt.Errorf("admin: %s port: %w", p.name, err)
			}
		}()
	}
	defer s.Close()
	select {
	case <-ctx.Done():
		return nil
	case err := <-failed:
		return err
	}
}

// Close closes the ports with their connections. It may be called more than once.
func (s *Server) Close() {
	for _, p := range s.ports() {
		if p.listener != nil {
			_ = p.server.Close() // nobody is there to hear of it
			_ = p.listener.Close()
		}
	}
}

// AdminAddr returns where the admin port is bound, nil if it is left out.
func (s *Server) AdminAddr() net.Addr { return s.admin.addr() }

// StatusAddr returns where the status port is bound, nil if it is left out.
func (s *Server) StatusAddr() net.Addr { return s.status.addr() }

// HealthAddr returns where the health port is bound, nil if it is left out.
func (s *Server) HealthAddr() net.Addr { return s.health.addr() }

// PrometheusAddr returns where the Prometheus port is bound, nil if it is left out.
func (s *Server) PrometheusAddr() net.Addr { return s.prometheus.addr() }

func (p *portServer) addr() net.Addr {
	if p.listener == nil {
		return nil
	}
	return p.listener.Addr()
}
