package fake

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/interop"
	testgrpc "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

const grpcInteropServiceYAML = `
apiVersion: v1
kind: Service
metadata: {name: interop}
spec:
  clusterIP: 10.96.0.50
  selector: {app: interop}
  ports:
  - {name: grpc, port: 80, targetPort: 9000}
  - {name: any, port: 81, targetPort: 9000}
---
apiVersion: v1
kind: Pod
metadata:
  name: interop
  labels: {app: interop}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  serviceAccountName: interop
  containers: [{name: app, image: interop, ports: [{containerPort: 9000}]}]
status: {podIP: 10.244.0.50}
`

// TestGRPCInterop runs gRPC's interoperability tests with the waypoint between
// the client and the server, both on a port declared as gRPC and on a port with
// protocol detection.
func TestGRPCInterop(t *testing.T) {
	t.Parallel()
	m := Start(t,
		Options{
			Manifests: grpcInteropServiceYAML,
			Images: map[string]Image{"interop": func(_ *Pod, l net.Listener) {
				s := grpc.NewServer()
				testgrpc.RegisterTestServiceServer(s, interop.NewTestServer())
				_ = s.Serve(l) // returns when the listener closes
			}},
		})
	for _, addr := range []string{"10.96.0.50:80", "10.96.0.50:81"} {
		conn, err := grpc.NewClient("passthrough:///interop", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
				return m.ClientPod("sleep").OpenTunnel(ctx, addr)
			}))
		testutil.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
		c := testgrpc.NewTestServiceClient(conn)
		// On failure, each of these functions logs the violated expectation of
		// the interop specification and exits the process.
		interop.DoEmptyUnaryCall(ctx, c)
		interop.DoLargeUnaryCall(ctx, c)
		interop.DoClientStreaming(ctx, c)
		interop.DoServerStreaming(ctx, c)
		interop.DoPingPong(ctx, c)
		interop.DoEmptyStream(ctx, c)
		checkGRPCDeadlineOnSlowServer(ctx, t, c)
		interop.DoCancelAfterBegin(ctx, c)
		interop.DoCancelAfterFirstResponse(ctx, c)
		interop.DoCustomMetadata(ctx, c)
		interop.DoStatusCodeAndMessage(ctx, c)
		interop.DoSpecialStatusMessage(ctx, c)
		interop.DoUnimplementedMethod(ctx, conn)
		cancel()
		testutil.NoError(t, conn.Close())
	}
	if n := m.Pods["interop"].TunnelCount.Load(); n == 0 {
		t.Error("the pod was not reached through HBONE")
	}
}

// checkGRPCDeadlineOnSlowServer verifies that a gRPC stream to a server that
// never responds fails at its deadline. It replaces the gRPC interop test
// timeout_on_sleeping_server, which requires the client's own timer to cancel
// the call.
//
// This version also accepts a stream reset from the server, which has the same
// deadline. The reset can arrive first, because the client's timer can be a
// millisecond late.
func checkGRPCDeadlineOnSlowServer(ctx context.Context, t *testing.T, c testgrpc.TestServiceClient) {
	t.Helper()
	deadline := time.Now().Add(time.Millisecond)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	stream, err := c.FullDuplexCall(ctx)
	if err == nil {
		// Recv returns the error.
		_ = stream.Send(&testgrpc.StreamingOutputCallRequest{
			Payload: interop.ClientNewPayload(testgrpc.PayloadType_COMPRESSABLE, 27182),
		})
		_, err = stream.Recv()
	}
	late := status.Code(err) == codes.Unavailable && strings.HasSuffix(err.Error(), "reset reason: remote reset") &&
		time.Now().After(deadline)
	if status.Code(err) != codes.DeadlineExceeded && !late {
		t.Errorf("call to a server that sleeps past the deadline = %v, want DeadlineExceeded", err)
	}
}

const largeBodyServiceYAML = `
apiVersion: v1
kind: Service
metadata: {name: bulk}
spec:
  clusterIP: 10.96.0.51
  selector: {app: bulk}
  ports:
  - {name: http, port: 80}
  - {name: http2, port: 81, targetPort: 80}
  - {name: tcp, port: 90, targetPort: 80}
---
apiVersion: v1
kind: Pod
metadata:
  name: bulk
  labels: {app: bulk}
  annotations: {ambient.istio.io/redirection: enabled}
spec:
  containers: [{name: app, image: bulk, ports: [{containerPort: 80}]}]
status: {podIP: 10.244.0.51}
`

// TestLargeBodiesArriveIntact verifies that 20 MB, five times the largest
// flow-control window, arrives intact in both directions over HTTP/1.1, HTTP/2
// and plain TCP.
func TestLargeBodiesArriveIntact(t *testing.T) {
	t.Parallel()
	const size = 20 << 20
	sum := sha256.New()
	_, err := io.CopyN(sum, &patternReader{}, size)
	testutil.NoError(t, err)
	want := fmt.Sprintf("%d %x", size, sum.Sum(nil))
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPost {
			got := sha256.New()
			n, _ := io.Copy(got, r.Body) // an error shows up in the checksum
			fmt.Fprintf(w, "%d %x", n, got.Sum(nil))
			return
		}
		_, _ = io.CopyN(w, &patternReader{}, size) // an error shows up in the checksum
	})
	m := Start(t,
		Options{
			Manifests: largeBodyServiceYAML,
			Images: map[string]Image{"bulk": func(_ *Pod, l net.Listener) {
				p := new(http.Protocols)
				p.SetHTTP1(true)
				p.SetUnencryptedHTTP2(true)
				_ = (&http.Server{Handler: h, Protocols: p}).Serve(l)
			}},
		})
	for _, c := range []struct {
		addr string
		h2   bool
	}{{"10.96.0.51:80", false}, {"10.96.0.51:81", true}, {"10.96.0.51:90", false}} {
		client := m.ClientPod("sleep").HTTPClient(c.addr, c.h2)
		client.Timeout = time.Minute
		resp, err := client.Post("http://bulk/", "application/octet-stream", io.LimitReader(&patternReader{}, size))
		testutil.NoError(t, err)
		got, err := io.ReadAll(resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if string(got) != want {
			t.Errorf("%s: upload: %s, want %s", c.addr, got, want)
		}
		resp, err = client.Get("http://bulk/")
		testutil.NoError(t, err)
		down := sha256.New()
		n, err := io.Copy(down, resp.Body)
		testutil.NoError(t, err)
		testutil.NoError(t, resp.Body.Close())
		if got := fmt.Sprintf("%d %x", n, down.Sum(nil)); got != want {
			t.Errorf("%s: download: %s, want %s", c.addr, got, want)
		}
	}
}

// A patternReader is an endless stream of varying bytes.
type patternReader struct{ byteCount uint32 }

func (p *patternReader) Read(b []byte) (int, error) {
	for i := range b {
		p.byteCount++
		b[i] = byte(p.byteCount >> (p.byteCount % 16))
	}
	return len(b), nil
}

// TestConsistentHashPicksSamePod verifies that requests with the same value of
// a DestinationRule's hash header always reach the same pod, and that both pods
// are used.
func TestConsistentHashPicksSamePod(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{Manifests: `
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: echo}
spec:
  host: echo.default.svc.cluster.local
  trafficPolicy:
    loadBalancer: {consistentHash: {httpHeaderName: x-user}}
`})
	c := m.ClientPod("sleep").HTTPClient("10.96.0.10:80", false)
	seen := map[string]bool{}
	for user := range 32 {
		pods := map[string]bool{}
		for range 4 {
			req, err := http.NewRequest(http.MethodGet, "http://echo/", nil)
			testutil.NoError(t, err)
			req.Header.Set("X-User", fmt.Sprint("user", user))
			resp, err := c.Do(req)
			testutil.NoError(t, err)
			_, err = io.Copy(io.Discard, resp.Body)
			testutil.NoError(t, err)
			testutil.NoError(t, resp.Body.Close())
			pods[resp.Header.Get("X-Pod")] = true
			seen[resp.Header.Get("X-Pod")] = true
		}
		if len(pods) != 1 {
			t.Errorf("user %d reached the pods %v, want one", user, pods)
		}
	}
	if len(seen) != 2 {
		t.Errorf("pods used = %v, want both", seen)
	}
}

// TestConcurrentWebSocketsShareConnection verifies that one HBONE connection
// carries many concurrent WebSockets, and that each receives the echo of its
// own messages.
func TestConcurrentWebSocketsShareConnection(t *testing.T) {
	t.Parallel()
	m := Start(t, Options{})
	p := m.ClientPod("sleep")
	var wg sync.WaitGroup
	for i := range 50 {
		wg.Go(func() {
			//nolint:bodyclose // the WebSocket owns the response body
			c, _, err := p.DialWebSocket(t.Context(), "10.96.0.10:80", "echo",
				"/chat")
			if err != nil {
				t.Error(err)
				return
			}
			defer func() { _ = c.Close() }()
			for n := range 20 {
				want := fmt.Sprintf("message %d of %d", n, i)
				if err := c.WriteMessage(1, []byte(want)); err != nil {
					t.Error(err)
					return
				}
				_, got, err := c.ReadMessage()
				if err != nil || string(got) != want {
					t.Errorf("ReadMessage() = %q, %v, want %q", got, err, want)
					return
				}
			}
		})
	}
	wg.Wait()
}
