package fake

import (
	"log/slog"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// adminAddress returns the admin port of the proxy that serves the clients of m.
func adminAddress(t *testing.T, m *Mesh) string {
	if m.envoy != nil {
		return m.envoy.process.AdminAddress()
	}
	a := admin.New(admin.DataSources{Proxy: m.Waypoint, LogLevel: new(slog.LevelVar)}, admin.Options{
		AdminAddr:      "127.0.0.1:0",
		StatusAddr:     "127.0.0.1:0",
		HealthAddr:     "127.0.0.1:0",
		PrometheusAddr: "127.0.0.1:0",
		Logger:         slog.New(slog.DiscardHandler),
	})
	testutil.NoError(t, a.Listen())
	go func() { _ = a.Run(t.Context()) }() // runs until the test ends
	t.Cleanup(a.Close)
	return a.AdminAddr().String()
}
