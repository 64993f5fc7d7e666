package waypoint

import (
	"net"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// What the admin port shows of a running server: with Ready and StartDrain, these make it an admin.Proxy.

// Program returns the configuration in force.
func (s *Server) CompiledConfig() *compiled.Config { return s.activeConfig.Load() }

// Report returns the census of the configuration in force.
func (s *Server) Report() *config.Report { return s.updater.Report() }

// Problems is the list of what is wrong with the server itself.
func (s *Server) Problems() *problems.List { return s.problems }

// Failures returns what has failed, and why.
func (s *Server) Failures() *diagnosis.Log { return s.telemetry.failures }

// Clusters returns the pools of the backends.
func (s *Server) Clusters() *cluster.Manager { return s.clusters }

// Secrets returns the certificate store.
func (s *Server) Secrets() *identity.Store { return s.secrets }

// XDS returns the client of istiod.
func (s *Server) XDS() *xdsclient.Client { return s.xds }

// ReopenLogs opens the files of access logs anew, after a rotation.
func (s *Server) ReopenLogs() error { return s.telemetry.logFiles.Reopen() }

// Tap shows requests as they end, to whoever looks.
func (s *Server) Tap() *tap.Tap { return &s.telemetry.tap }

// Registry returns the metrics.
func (s *Server) Registry() *metrics.Registry { return s.telemetry.registry }

// Node returns what istiod knows us by.
func (s *Server) Node() *corev3.Node { return s.cfg.Node }

// Started returns when the server was made.
func (s *Server) Started() time.Time { return s.startTime }

// Workloads is the number of workloads known.
func (s *Server) Workloads() int { return s.workloads.table.Len() }

// Addresses returns where the listeners of the configuration in force are bound.
func (s *Server) ListenAddrs() []net.Addr { return s.tunnels.Addresses() }

// Connections counts the HBONE connections that were accepted and those that are open.
func (s *Server) Connections() (accepted uint64, open int64) {
	for _, a := range s.tunnels.Acceptors() {
		accepted, open = accepted+a.Stats.Accepted.Load(), open+a.Stats.Active.Load()
	}
	return accepted, open
}

// Draining tells whether the server is on its way out.
func (s *Server) Draining() bool { return s.httpEnv.Draining.Load() }
