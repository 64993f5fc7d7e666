// Package demorun runs "waypoint demo" inside a test.
package demorun

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/internal/portalloc"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo"
	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/waypoint"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
	"github.com/gowaypoint/gowaypoint/waypoint/bootstrap"
)

// Check returns the warnings that the demo prints for a complete mesh, or the
// error with which it rejects the mesh.
func Check(mesh string) ([]string, error) {
	m, err := manifests.Load([]manifests.File{{Name: "mesh.yaml", Data: []byte(mesh)}})
	if err != nil {
		return nil, err
	}
	return m.Warnings, nil
}

// A Demo is a running demo.
type Demo struct {
	addr  string
	http1 *http.Transport
	http2 *http.Transport
	// Stop ends the demo. Call it once.
	Stop func()
}

// Start runs the demo on the manifests in mesh. backends holds the values of
// the flag --backend.
func Start(t testing.TB, mesh string, backends map[string]string) *Demo {
	t.Helper()
	var h2 http.Protocols
	h2.SetUnencryptedHTTP2(true)
	d := &Demo{
		addr:  portalloc.ClaimLoopbackAddress(t),
		http1: &http.Transport{DisableCompression: true},
		http2: &http.Transport{DisableCompression: true, Protocols: &h2},
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- demo.Run(ctx, demo.Options{
			ManifestPaths: []string{"-"},
			Stdin:         []byte(mesh),
			Backends:      backends,
			ListenAddr:    d.addr,
			UseFreePorts:  true,
			Out:           io.Discard,
			Version:       "0.1.0",
			Log:           slog.New(slog.DiscardHandler),
			NewAdminDataSources: func(
				s *waypoint.Server, _ []bootstrap.SettingReport, level *slog.LevelVar, _ func(),
			) admin.DataSources {
				return admin.DataSources{Proxy: s, LogLevel: level}
			},
		})
	}()
	d.Stop = func() {
		d.http1.CloseIdleConnections()
		d.http2.CloseIdleConnections()
		cancel()
		testutil.NoError(t, <-ended)
	}
	for {
		// The demo rejects this request as soon as it is ready.
		r := testutil.Must(http.NewRequestWithContext(ctx, http.MethodGet, "http://nobody.invalid/", http.NoBody))
		if response, err := d.Send(r, false); err == nil {
			_ = response.Body.Close()
			return d
		}
		select {
		case err := <-ended:
			t.Fatalf("starting the demo: %v", err)
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// Send sends r to the demo, whatever host its URL names.
func (d *Demo) Send(r *http.Request, http2 bool) (*http.Response, error) {
	r.URL.Host = d.addr
	if http2 {
		return d.http2.RoundTrip(r)
	}
	return d.http1.RoundTrip(r)
}
