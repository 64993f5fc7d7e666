//go:build lab

package lab

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// This file has the steps for protocols other than plain HTTP/1.1.

func (mt *meshTest) testWebSocket(ctx context.Context, t *testing.T) {
	conn, err := mt.waypointClient.Connect(ctx, mt.httpVIP)
	testutil.NoError(t, err)
	defer func() { _ = conn.Close() }() // best-effort cleanup
	config, err := websocket.NewConfig("ws://helloworld.default.svc.cluster.local:5000/websocket", "http://client.test")
	testutil.NoError(t, err)
	ws, err := websocket.NewClient(config, conn)
	testutil.NoError(t, err)
	for i := range 100 {
		sent, got := fmt.Sprintf("message %d", i), ""
		testutil.NoError(t, websocket.Message.Send(ws, sent))
		if err := websocket.Message.Receive(ws, &got); err != nil || got != sent {
			t.Fatalf("echo = %q, %v, want %q", got, err, sent)
		}
	}
}

func (mt *meshTest) testGRPC(ctx context.Context, t *testing.T) {
	conn, err := grpc.NewClient("passthrough:///helloworld.default.svc.cluster.local:5002",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return mt.waypointClient.Connect(ctx, mt.grpcVIP)
		}))
	testutil.NoError(t, err)
	defer func() { _ = conn.Close() }() // best-effort cleanup
	client := healthv1.NewHealthClient(conn)
	call := func() error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
		defer cancel()
		resp, err := client.Check(ctx, &healthv1.HealthCheckRequest{})
		if err == nil && resp.Status != healthv1.HealthCheckResponse_SERVING {
			err = errors.New(resp.Status.String())
		}
		return err
	}
	testutil.NoError(t, call())
	watching, stop := context.WithCancel(ctx)
	defer stop()
	stream, err := client.Watch(watching, &healthv1.HealthCheckRequest{})
	if err == nil {
		_, err = stream.Recv() // first message of a long-lived stream
	}
	testutil.NoError(t, err)
	mt.applyManifestsWithCleanup(ctx, t, getOnlyPolicy) // gRPC uses POST
	testutil.Within(t, 30*time.Second, func() error {
		err := call()
		if status.Code(err) != codes.PermissionDenied || status.Convert(err).Message() != "RBAC: access denied" {
			return fmt.Errorf("%w, want PermissionDenied", err)
		}
		return nil
	})
	mt.deleteManifests(ctx, t, getOnlyPolicy)
	testutil.Within(t, 30*time.Second, call)
}

// testTCP opens TCP connections from two principals and then applies a policy
// that allows only one of them. It verifies that the other principal's
// connection is closed and that it cannot open a new one.
func (mt *meshTest) testTCP(ctx context.Context, t *testing.T) {
	other, err := mt.ClientViaWaypoint(ctx, testNamespace, mt.secondClientPod, waypointName)
	testutil.NoError(t, err)
	defer other.Close()
	open := func(from PodMeshDialer) net.Conn {
		conn, err := from.Connect(ctx, mt.tcpVIP)
		if err == nil {
			err = checkEcho(conn)
		}
		testutil.NoError(t, err)
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	allowed, forbidden := open(mt.waypointClient), open(other)
	policy := policyYAML("client-only", "{kind: Service, group: '', name: helloworld}",
		`{from: [{source: {principals: [cluster.local/ns/default/sa/client]}}]}`)
	mt.applyManifestsWithCleanup(ctx, t, policy)
	mt.retryRequestUntilStatus(t, other.HTTPClient(mt.httpVIP, false), http.MethodGet, http.StatusForbidden)
	ended := make(chan error, 1)
	go func() {
		_, err := forbidden.Read(make([]byte, 1))
		ended <- err
	}()
	select {
	case err := <-ended:
		if err == nil {
			t.Error("Read() on a denied connection returned data, want an error")
		}
	case <-time.After(10 * time.Second):
		t.Error("the denied connection is still open after 10s, want it closed")
	}
	if conn, err := other.Connect(ctx, mt.tcpVIP); err == nil && checkEcho(conn) == nil {
		t.Error("a denied client's echo succeeded, want an error")
	}
	if err := checkEcho(allowed); err != nil {
		t.Errorf("echo on the allowed principal's connection failed: %v", err)
	}
	mt.deleteManifests(ctx, t, policy)
	mt.retryRequestUntilStatus(t, other.HTTPClient(mt.httpVIP, false), http.MethodGet, http.StatusOK)
	open(other)
}

// checkEcho sends a line on conn and waits up to ten seconds for the echo.
func checkEcho(conn net.Conn) error {
	tooLong := time.AfterFunc(10*time.Second, func() { _ = conn.Close() })
	defer tooLong.Stop()
	const line = "to and fro\n"
	if _, err := io.WriteString(conn, line); err != nil {
		return err
	}
	got := make([]byte, len(line))
	if _, err := io.ReadFull(conn, got); err != nil {
		return err
	}
	if string(got) != line {
		return fmt.Errorf("echo = %q, want %q", got, line)
	}
	return nil
}
