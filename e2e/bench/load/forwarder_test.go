package load_test

import (
	"io"
	"net/http"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
)

// TestForwarderTunnelsConnections verifies that a Forwarder opens additional
// HBONE connections as needed. A plain HTTP client opens more connections
// through it than two HBONE connections to the backend could carry.
func TestForwarderTunnelsConnections(t *testing.T) {
	target, b := startBackend(t)
	f, err := load.NewForwarder("127.0.0.1:0", target)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	const conns = 450
	client := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: conns}}
	defer client.CloseIdleConnections()
	var all, begun sync.WaitGroup
	begun.Add(conns)
	for range conns {
		all.Go(func() {
			resp, err := client.Get("http://" + f.Addr() + "/")
			begun.Done()
			if err != nil {
				t.Error(err)
				return
			}
			begun.Wait() // hold the connection until all are open
			body, err := io.ReadAll(resp.Body)
			_ = resp.Body.Close() // already read to EOF
			if err != nil || len(body) != backend.DefaultBodyLength {
				t.Errorf("body: %d bytes, error %v, want %v bytes", len(body), err, backend.DefaultBodyLength)
			}
		})
	}
	all.Wait()
	if err := f.Err(); err != nil {
		t.Fatalf("the forwarder failed: %v", err)
	}
	if got := b.TunnelCount(); got != conns {
		t.Errorf("TunnelCount() = %d, want %d", got, conns)
	}
	if got := b.ConnectionCount(); got < 3 {
		t.Errorf("ConnectionCount() = %d, want at least 3", got)
	}
}
