package load_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/testmesh"
	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// startBackend starts a backend and returns it with a target that connects to
// it directly, without a proxy.
func startBackend(t *testing.T) (load.Target, *backend.Server) {
	t.Helper()
	ca, err := testmesh.NewCA()
	if err != nil {
		t.Fatal(err)
	}
	client, err := ca.Issue("default", "client")
	if err != nil {
		t.Fatal(err)
	}
	pod, err := ca.Issue("default", "helloworld")
	if err != nil {
		t.Fatal(err)
	}
	b, err := backend.Start("127.0.0.1:0", "127.0.0.2:8080", pod.TLSConfig(client.SPIFFE))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	return load.Target{
		Addr:             b.Addr(),
		TLS:              client.TLSConfig(pod.SPIFFE),
		ConnectAuthority: "127.0.0.2:8080",
		Host:             "helloworld",
	}, b
}

func dialTunnels(t *testing.T, target load.Target, conns, each int) ([]*load.HBONEConn, []*load.Tunnel) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	t.Cleanup(cancel)
	cs, err := load.DialAll(ctx, target, conns)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { load.CloseAll(cs) })
	ts, err := load.OpenTunnels(ctx, cs, each, target.NewGetRequest("/", backend.DefaultBodyLength))
	if err != nil {
		t.Fatal(err)
	}
	return cs, ts
}

// measureRequests calls run with a measurement window that lasts until the
// backend has served n requests, however slow the machine is. It verifies that
// the run has counted at least half of the requests in the window, and no more
// than the backend has served. The others were in flight at the window's ends.
func measureRequests(
	t *testing.T, b *backend.Server, n int64, run func(context.Context, load.MeasurementWindow) (*load.Result, error),
) *load.Result {
	t.Helper()
	errEnough := errors.New("enough requests were served")
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	beforeRun, beforeWindow := b.RequestCount(), int64(0)
	window := load.MeasurementWindow{Duration: testutil.WaitLimit}
	window.OnCounting(func() {
		beforeWindow = b.RequestCount()
		go func() {
			for b.RequestCount() < beforeWindow+n && ctx.Err() == nil {
				time.Sleep(time.Millisecond)
			}
			cancel(errEnough)
		}()
	})
	r, err := run(ctx, window)
	if err == nil || err.Error() != errEnough.Error() { // errors.Is would hide a joined error
		t.Fatalf("the run returned %v before %d requests were served", err, n)
	}
	counted, served := int64(r.RequestCount), b.RequestCount()
	if counted > served-beforeRun || counted < (served-beforeWindow)/2 {
		t.Errorf("%d requests counted; %d served, %d of them before the window, want the count to match the window",
			counted, served-beforeRun, beforeWindow-beforeRun)
	}
	return r
}

func TestClosedLoopCountMatchesBackend(t *testing.T) {
	target, b := startBackend(t)
	_, tunnels := dialTunnels(t, target, 2, 10)
	r := measureRequests(t, b, 1000, func(ctx context.Context, w load.MeasurementWindow) (*load.Result, error) {
		return load.RunClosedLoop(ctx, tunnels, target.NewGetRequest("/", backend.DefaultBodyLength), w)
	})
	if err := b.Err(); err != nil {
		t.Fatalf("the backend failed: %v", err)
	}
	if got := b.TunnelCount(); got != 20 {
		t.Errorf("TunnelCount() = %d, want 20", got)
	}
	if got := b.ConnectionCount(); got != 2 {
		t.Errorf("ConnectionCount() = %d, want 2", got)
	}
	if p50, p99 := r.Latency.Quantile(0.5), r.Latency.Quantile(0.99); p50 <= 0 || p99 < p50 {
		t.Errorf("latency: p50 %v, p99 %v, want 0 < p50 <= p99", p50, p99)
	}
}

// TestOpenLoopDoesNotExceedItsRate runs an open loop on the real clock. A busy
// machine can lower the rate, so TestOpenLoopKeepsItsRate checks the exact rate
// in simulated time.
func TestOpenLoopDoesNotExceedItsRate(t *testing.T) {
	target, b := startBackend(t)
	_, tunnels := dialTunnels(t, target, 2, 10)
	const requests, rate = 300, 1000
	began := time.Now()
	measureRequests(t, b, requests, func(ctx context.Context, w load.MeasurementWindow) (*load.Result, error) {
		return load.RunOpenLoop(ctx, tunnels, target.NewGetRequest("/", backend.DefaultBodyLength), rate, w)
	})
	if took := time.Since(began); took < (requests-1)*time.Second/rate {
		t.Errorf("%d requests took %v, want no more than %d per second", requests, took, rate)
	}
}

// TestOpenLoopLatencyIncludesQueueing covers load at a fixed request rate with
// slow responses. It verifies that the latency of a request is measured from
// its scheduled send time, and so includes the time that it waited to be sent.
func TestOpenLoopLatencyIncludesQueueing(t *testing.T) {
	target, _ := startBackend(t)
	_, tunnels := dialTunnels(t, target, 1, 1)
	slow := target.NewGetRequest("/bytes/20000", 20000)
	slow.ReadBytesPerSecond = 100_000 // 200 ms, or four request intervals
	// After the warm-up, every request has been queued, no matter how few
	// complete on a busy machine.
	r, err := load.RunOpenLoop(context.Background(), tunnels, slow, 20,
		load.MeasurementWindow{Warmup: 1200 * time.Millisecond, Duration: 2 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	if p90 := r.Latency.Quantile(0.9); p90 < 800*time.Millisecond {
		t.Errorf("p90 = %v, want at least 800ms of queueing", p90)
	}
}

func TestChurnOpensATunnelForEachRequest(t *testing.T) {
	target, b := startBackend(t)
	conns, _ := dialTunnels(t, target, 1, 0)
	r := measureRequests(t, b, 200, func(ctx context.Context, w load.MeasurementWindow) (*load.Result, error) {
		return load.RunTunnelChurn(ctx, conns, 10, target.NewGetRequest("/", backend.DefaultBodyLength), w)
	})
	if b.TunnelCount() != b.RequestCount() {
		t.Errorf("%d requests counted, %d served through %d tunnels, want one tunnel per request",
			r.RequestCount, b.RequestCount(), b.TunnelCount())
	}
}

func TestEchoLoop(t *testing.T) {
	target, b := startBackend(t)
	conns, _ := dialTunnels(t, target, 1, 0)
	tunnels, err := load.OpenEchoTunnels(context.Background(), conns, 5, backend.EchoMessage())
	if err != nil {
		t.Fatal(err)
	}
	measureRequests(t, b, 1000, func(ctx context.Context, w load.MeasurementWindow) (*load.Result, error) {
		return load.RunEchoLoop(ctx, tunnels, backend.EchoMessage(), w)
	})
}

func TestBackendRequiresHeader(t *testing.T) {
	target, b := startBackend(t)
	_, tunnels := dialTunnels(t, target, 1, 1)
	b.RequireHeader("x-added: yes")
	with := target.NewGetRequest("/", backend.DefaultBodyLength)
	with.AddHeader("x-added: yes")
	if err := errors.Join(tunnels[0].Do(with), b.Err()); err != nil {
		t.Error(err)
	}
	if tunnels[0].Do(target.NewGetRequest("/", backend.DefaultBodyLength)) == nil || b.Err() == nil {
		t.Error("a request without the required header succeeded")
	}
}

func TestBackendReadsWholeUploads(t *testing.T) {
	target, b := startBackend(t)
	_, tunnels := dialTunnels(t, target, 1, 1)
	for _, r := range []*load.Request{
		target.NewUploadRequest(0), target.NewUploadRequest(1), target.NewUploadRequest(3 << 20),
		target.NewGetRequest("/", backend.DefaultBodyLength),
	} {
		if err := tunnels[0].Do(r); err != nil {
			t.Error(err)
		}
	}
	if b.Err() != nil || b.RequestCount() != 5 {
		t.Errorf("the backend got %d requests, error %v, want 5 requests and no error", b.RequestCount(), b.Err())
	}
}

func TestConnectionChurnDialsPerRequest(t *testing.T) {
	target, b := startBackend(t)
	// The window is fixed, because measureRequests would cancel a dial.
	r, err := load.RunConnectionChurn(context.Background(), target, 4,
		target.NewGetRequest("/", backend.DefaultBodyLength), load.MeasurementWindow{Duration: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	if r.RequestCount == 0 {
		t.Error("RequestCount = 0, want at least 1")
	}
	if got, want := b.ConnectionCount(), b.RequestCount(); got != want {
		t.Errorf("ConnectionCount() = %d, want %d, one per request", got, want)
	}
	if got, want := b.TunnelCount(), b.RequestCount(); got != want {
		t.Errorf("TunnelCount() = %d, want %d, one per request", got, want)
	}
}

func TestRunOnceReadsWholeBodies(t *testing.T) {
	target, _ := startBackend(t)
	_, tunnels := dialTunnels(t, target, 2, 2)
	r, err := load.RunOncePerTunnel(context.Background(), tunnels, target.NewGetRequest("/bytes/3000000", 3_000_000),
		load.MeasurementWindow{Duration: 10 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	if r.RequestCount != 4 {
		t.Errorf("got %d responses, want 4", r.RequestCount)
	}
}

func TestWrongResponseFailsRun(t *testing.T) {
	target, _ := startBackend(t)
	for name, r := range map[string]*load.Request{
		"length": target.NewGetRequest("/", 499),
		"status": {WireBytes: target.NewGetRequest("/", 500).WireBytes, WantStatus: 403, WantBodyLength: 500},
		"content": {
			WireBytes:      target.NewGetRequest("/", 500).WireBytes,
			WantStatus:     200,
			WantBodyLength: 500,
			WantBody:       []byte("RBAC: access denied"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, tunnels := dialTunnels(t, target, 1, 1)
			_, err := load.RunClosedLoop(context.Background(), tunnels, r,
				load.MeasurementWindow{Duration: 10 * time.Second})
			if err == nil || !strings.Contains(err.Error(), "got response") {
				t.Errorf("error %v; want one about the response", err)
			}
		})
	}
}

func TestBackendRejectsUnknownAuthority(t *testing.T) {
	target, b := startBackend(t)
	conns, _ := dialTunnels(t, target, 1, 0)
	_ = conns
	target.ConnectAuthority = "127.0.0.9:8080"
	other, err := load.Dial(context.Background(), target)
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	if _, err := other.OpenTunnel(); err == nil {
		t.Error("OpenTunnel() to an unknown authority succeeded, want an error")
	}
	if b.Err() == nil {
		t.Error("the backend's Err() = nil, want an error about the authority")
	}
}

func TestStreamLoopCountMatchesBackend(t *testing.T) {
	target, b := startBackend(t)
	conns, _ := dialTunnels(t, target, 2, 0)
	for _, m := range []*load.HTTP2Request{
		target.NewUnaryGRPCRequest(backend.UnaryMethod, backend.GRPCMessageSize, backend.GRPCMessageSize),
		target.HTTP2Get("/", backend.DefaultBodyLength),
	} {
		t.Run(m.Name, func(t *testing.T) {
			inners, err := load.OpenHTTP2Conns(context.Background(), conns, 2, m)
			if err != nil {
				t.Fatal(err)
			}
			measureRequests(t, b, 2000, func(ctx context.Context, w load.MeasurementWindow) (*load.Result, error) {
				return load.RunHTTP2ClosedLoop(ctx, inners, 25, m, w)
			})
			if b.Err() != nil {
				t.Error(b.Err())
			}
		})
	}
}

func TestWrongHTTP2ResponseFailsRun(t *testing.T) {
	target, _ := startBackend(t)
	conns, _ := dialTunnels(t, target, 1, 0)
	short := target.NewUnaryGRPCRequest(backend.UnaryMethod, backend.GRPCMessageSize, backend.GRPCMessageSize-1)
	status := target.NewUnaryGRPCRequest(backend.UnaryMethod, backend.GRPCMessageSize, backend.GRPCMessageSize)
	status.WantGRPCStatus = "7"
	for _, m := range []*load.HTTP2Request{short, status, target.NewDeniedHTTP2Request("GET", "/")} {
		_, err := load.OpenHTTP2Conns(context.Background(), conns, 1, m)
		if err == nil || !strings.Contains(err.Error(), "got response 200") {
			t.Errorf("error %v; want one about the response", err)
		}
	}
}
