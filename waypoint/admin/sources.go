package admin

import (
	"log/slog"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
	"github.com/gowaypoint/gowaypoint/waypoint/cluster"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/config"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/history"
	"github.com/gowaypoint/gowaypoint/waypoint/identity"
	"github.com/gowaypoint/gowaypoint/waypoint/problems"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// Proxy is the running waypoint, as the pages ask it at each request; *waypoint.Server is one. All methods are called from many goroutines.
type Proxy interface {
	// Node is what istiod knows the proxy by.
	Node() *corev3.Node
	Started() time.Time
	XDS() *xdsclient.Client
	Secrets() *identity.Store
	Clusters() *cluster.Manager
	Registry() *metrics.Registry

	// Program is the configuration in force, and Report its census.
	CompiledConfig() *compiled.Config
	Report() *config.Report
	// Problems are what is wrong with the server itself, Failures what has failed and why. Tap shows requests as they end.
	Problems() *problems.List
	Failures() *diagnosis.Log
	Tap() *tap.Tap
	// History returns the recent traffic of each Service.
	History() *history.Recorder
	// Workloads is the number of workloads known (WDS).
	Workloads() int
	// Connections counts the connections of the HBONE port.
	Connections() (accepted uint64, active int64)

	// Ready returns nil when the pod may be sent traffic. Once nil it stays so, but for draining.
	Ready() error
	Draining() bool
	// StartDrain starts to drain. With skipExit the process goes on afterwards, until SIGTERM, which then ends it at once.
	StartDrain(skipExit bool)
	// ReopenLogs opens the files of access logs anew.
	ReopenLogs() error
}

// Sources are what the pages show and do: the proxy, and what only the process around it knows. Proxy and Level must be set.
type Sources struct {
	Proxy
	// Settings are those that are set and not honoured; /census lists them.
	IgnoredSettings []bootstrap.SettingReport
	// Version of the program (major.minor.patch) and the revision that it was built from.
	Version, Revision string
	// Included are patterns of Envoy's statistics that somebody wants beside those that Istio always keeps.
	StatsInclusion bootstrap.StatsInclusion
	// Quit ends the process without draining.
	Quit func()
	// Level is that of the process's logger, which POST /logging changes.
	LogLevel *slog.LevelVar
}
