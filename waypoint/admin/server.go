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

	"github.com/gowaypoint/gowaypoint/waypoint/status/promfunc"
)

// Options configures a [Server]. Addresses have the format of net.Listen. An
// empty address disables that port, and port 0 selects a free port.
type Options struct {
	AdminAddr      string // usually 127.0.0.1:15000; must be loopback
	StatusAddr     string // usually :15020
	HealthAddr     string // usually :15021
	PrometheusAddr string // usually :15090
	// Logger receives the server's log messages. If it is nil, slog.Default is
	// used.
	Logger *slog.Logger
}

// A Server serves the admin, status, health and Prometheus ports.
type Server struct {
	policyRules policyRuleCache

	dataSources  DataSources
	log          *slog.Logger
	loggerLevels *loggerLevels
	// statsMatcher selects the statistics that are exported only on request.
	statsMatcher statsInclusionPatterns
	// healthcheckFailed is set by POST /healthcheck/fail.
	healthcheckFailed atomic.Bool
	// lastProbeMessage is the last message logged about a readiness probe.
	// startupDuration is the time that the proxy took to become ready, or nil
	// until then.
	lastProbeMessage atomic.Value
	startupDuration  atomic.Pointer[time.Duration]
	// onFirstReady runs at the kubelet's first successful probe.
	onFirstReady sync.Once

	adminPort, statusPort, healthPort, prometheusPort portServer
}

// A portServer is the HTTP server of one of the four management ports.
type portServer struct {
	name, address string
	server        *http.Server
	listener      net.Listener // nil if disabled or not yet bound
}

func (s *Server) ports() []*portServer {
	return []*portServer{&s.adminPort, &s.statusPort, &s.healthPort, &s.prometheusPort}
}

// New returns a Server and registers its metrics in the proxy's registry. It
// does not bind any port.
func New(src DataSources, o Options) *Server {
	s := &Server{
		dataSources:  src,
		log:          cmp.Or(o.Logger, slog.Default()),
		loggerLevels: newLoggerLevels(src.LogLevel),
		statsMatcher: newStatsMatcher(src.StatsInclusion),
	}
	s.adminPort = portServer{name: "admin", address: o.AdminAddr, server: newHTTPServer(s.adminHandler(), s.log)}
	s.statusPort = portServer{name: "status", address: o.StatusAddr, server: newHTTPServer(s.statusHandler(), s.log)}
	s.healthPort = portServer{name: "health", address: o.HealthAddr, server: newHTTPServer(s.healthHandler(), s.log)}
	s.prometheusPort = portServer{
		name:    "prometheus",
		address: o.PrometheusAddr,
		server:  newHTTPServer(s.prometheusHandler(), s.log),
	}
	s.registerStats()
	s.registerOptionalStats()
	src.MetricsRegistry().Agent.MustRegister(promfunc.NewCollector("", s.agentMetrics()))
	return s
}

// Listen binds the configured addresses. [Server.Run] calls it if necessary.
// Call it before Run if you need [Server.AdminAddr], the other address methods,
// or [Server.Close].
func (s *Server) Listen() (err error) {
	for _, p := range s.ports() {
		if p.address == "" || p.listener != nil {
			continue
		}
		if p.listener, err = net.Listen("tcp", p.address); err != nil {
			s.Close()
			return fmt.Errorf("admin: %s port: %w", p.name, err)
		}
		if p == &s.adminPort && !p.addr().(*net.TCPAddr).IP.IsLoopback() {
			s.Close()
			return fmt.Errorf(
				"admin: address %s must be a loopback address, because the admin port has no authentication", p.address)
		}
	}
	return nil
}

// newHTTPServer returns an HTTP server for h with limits on the resources that
// a client can hold. The health and metrics ports are reachable from the whole
// cluster.
func newHTTPServer(h http.Handler, log *slog.Logger) *http.Server {
	return &http.Server{
		Handler: h,
		// Request headers are small and arrive promptly. An idle timeout of one
		// minute covers probe and scrape intervals.
		ReadHeaderTimeout: 10 * time.Second,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    64 << 10,
		// Log errors such as aborted scrapes at debug level.
		ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelDebug),
	}
}

// Run binds the ports if necessary and serves them. It returns nil when ctx is
// canceled, or an error when a port fails.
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

// Close closes the ports and their connections. It may be called more than
// once.
func (s *Server) Close() {
	for _, p := range s.ports() {
		if p.listener != nil {
			_ = p.server.Close() // there is no caller to report to
			_ = p.listener.Close()
		}
	}
}

// AdminAddr returns the bound address of the admin port, or nil if it is not
// bound.
func (s *Server) AdminAddr() net.Addr { return s.adminPort.addr() }

// StatusAddr returns the bound address of the status port, or nil if it is not
// bound.
func (s *Server) StatusAddr() net.Addr { return s.statusPort.addr() }

// HealthListenerAddr returns the bound address of the health port, or nil if it
// is not bound.
func (s *Server) HealthListenerAddr() net.Addr { return s.healthPort.addr() }

// PrometheusAddr returns the bound address of the Prometheus port, or nil if it
// is not bound.
func (s *Server) PrometheusAddr() net.Addr { return s.prometheusPort.addr() }

func (p *portServer) addr() net.Addr {
	if p.listener == nil {
		return nil
	}
	return p.listener.Addr()
}
