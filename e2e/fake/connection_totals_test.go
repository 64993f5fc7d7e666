package fake

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/kube/replicas"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/admin"
)

// greetingSize is the size of what the TCP application sends before it echoes.
const greetingSize = len("echo-vN:")

// echoOverTCP opens a connection to the TCP port of the Service echo, and sends
// size bytes through it and back.
func echoOverTCP(t *testing.T, client *Pod, size int) net.Conn {
	t.Helper()
	conn, err := client.OpenTunnel(t.Context(), "10.96.0.10:90")
	testutil.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	go func() { _, _ = conn.Write(make([]byte, size)) }() // a failure shows in the read
	_, err = io.ReadFull(conn, make([]byte, greetingSize+size))
	testutil.NoError(t, err)
	return conn
}

func fetchTop(ctx context.Context, address string) (*admin.TopResponse, error) {
	body, err := replicas.Fetch(ctx, "http://"+address+"/top")
	if err != nil {
		return nil, err
	}
	top := &admin.TopResponse{}
	return top, json.Unmarshal(body, top)
}

// denialsOf returns the number of denials that the named policy has counted.
func denialsOf(m *Mesh, policy string) (n uint64) {
	for labels, count := range m.Waypoint.MetricsRegistry().Decisions.All {
		if labels.Policy == policy && !labels.Allowed {
			n += count
		}
	}
	return n
}

// TestTopHasExactTCPTotals sends its traffic before anyone reads /top.
func TestTopHasExactTCPTotals(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{})
	for range 3 {
		testutil.NoError(t, echoOverTCP(t, m.ClientPod("curl"), 100_000).Close())
	}
	echoOverTCP(t, m.ClientPod("sleep"), 7)

	keyOf := func(account string) metrics.ConnectionKey {
		return metrics.ConnectionKey{Port: 90, CallerKey: metrics.CallerKey{
			Caller: "spiffe://cluster.local/ns/default/sa/" + account, Service: "echo.default.svc.cluster.local",
		}}
	}
	want := []metrics.ConnectionCounts{
		{ConnectionKey: keyOf("curl"), New: 3, Received: 300_000, Sent: 300_024},
		{ConnectionKey: keyOf("sleep"), Open: 1, New: 1, Received: 7, Sent: 15},
	}
	address := adminAddress(t, m)
	testutil.Eventually(t, "the totals", func() error {
		top, err := fetchTop(t.Context(), address)
		if err == nil && !slices.Equal(top.Connections, want) {
			return fmt.Errorf("got %+v, want %+v", top.Connections, want)
		}
		return err
	})
}

func TestEndedConnectionsCountAsDenials(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{})
	connections := []net.Conn{echoOverTCP(t, m.ClientPod("sleep"), 1), echoOverTCP(t, m.ClientPod("sleep"), 1)}
	echoOverTCP(t, m.ClientPod("curl"), 1)
	editedAt := time.Now()
	m.Istiod.Apply(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-sleep}
spec:
  targetRefs: [{kind: Service, group: "", name: echo}]
  action: DENY
  rules: [{from: [{source: {principals: [cluster.local/ns/default/sa/sleep]}}]}]
`)
	for _, conn := range connections {
		_, _ = io.Copy(io.Discard, conn) // it ends with a reset
	}
	address := adminAddress(t, m)
	testutil.Eventually(t, "the denials", func() error {
		top, err := fetchTop(t.Context(), address)
		if err != nil {
			return err
		}
		if n := denialsOf(m, "default/no-sleep"); n != 2 || len(top.Denials) != 1 {
			return fmt.Errorf("got %d denials with the examples %v, want 2 with one example", n, top.Denials)
		}
		if end := top.Denials[0].End(); end.Before(editedAt) {
			t.Errorf("the connection was denied at %v, before the edit at %v", end, editedAt)
		}
		return nil
	})
}
