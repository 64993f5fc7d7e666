package cli

import (
	"log/slog"
	"os"

	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// adminSources is what the admin pages show of a server.
func adminSources(s *waypoint.Server, reports []bootstrap.Report, level *slog.LevelVar, quit func()) admin.Sources {
	return admin.Sources{
		Proxy: s, Settings: reports, Version: version, Revision: revision(), Level: level,
		Quit: func() { quit(); os.Exit(0) }, // no drain: that is what the page is for
	}
}

func adminOptions(b *bootstrap.Bootstrap, log *slog.Logger) admin.Options {
	loopback, any := "127.0.0.1", ""
	if b.IPs[0].Is6() {
		loopback = "::1"
	}
	prometheus := any
	if b.Stats.LocalhostOnly {
		prometheus = loopback
	}
	return admin.Options{
		AdminAddr: address(loopback, b.Ports.Admin), StatusAddr: address(any, b.Ports.Status), HealthAddr: address(any, b.Ports.Health),
		PrometheusAddr: address(prometheus, b.Ports.Prometheus), Logger: log,
	}
}
