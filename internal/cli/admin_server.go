package cli

import (
	"log/slog"
	"os"

	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// adminEndpointSources returns the data sources and callbacks through which the
// admin endpoints inspect and control s.
func adminEndpointSources(
	s *waypoint.Server, reports []bootstrap.SettingReport, level *slog.LevelVar, quit func(),
) admin.DataSources {
	return admin.DataSources{
		Proxy:           s,
		IgnoredSettings: reports,
		Version:         version,
		Revision:        buildRevision(),
		LogLevel:        level,
		Quit: func() {
			quit()
			os.Exit(0) // without draining
		},
	}
}

func adminOptions(b *bootstrap.Bootstrap, log *slog.Logger) admin.Options {
	loopback, any := "127.0.0.1", ""
	if b.PodIPs[0].Is6() {
		loopback = "::1"
	}
	prometheus := any
	if b.Stats.LocalhostOnly {
		prometheus = loopback
	}
	return admin.Options{
		AdminAddr:      joinHostPort(loopback, b.Ports.Admin),
		StatusAddr:     joinHostPort(any, b.Ports.Status),
		HealthAddr:     joinHostPort(any, b.Ports.Health),
		PrometheusAddr: joinHostPort(prometheus, b.Ports.Prometheus),
		Logger:         log,
	}
}
