package grpcauthz_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"testing/fstest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/gowaypoint/gowaypoint/authz/grpcauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// This example shows a server that only clients in the namespace web may call.
func Example() {
	files := fstest.MapFS{"policies/check.yaml": {Data: []byte(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: check, namespace: shop}
spec:
  rules:
  - from: [{source: {namespaces: [web]}}]
    to: [{operation: {paths: [/grpc.health.v1.Health/Check]}}]
`)}}
	policies, err := policyfile.Options{FS: files}.Load("policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	ca := testpki.NewCA("test") // substitutes for the mesh's CA
	guard := grpcauthz.Options{Log: slog.New(slog.DiscardHandler)}
	server := grpc.NewServer(
		grpc.Creds(credentials.NewTLS(ca.ServerConfig())),
		grpc.ChainUnaryInterceptor(guard.UnaryServerInterceptor(policies)),
		grpc.ChainStreamInterceptor(guard.StreamServerInterceptor(policies)),
	)
	healthpb.RegisterHealthServer(server, health.NewServer())
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		fmt.Println(err)
		return
	}
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()

	for _, client := range []string{
		"spiffe://cluster.local/ns/web/sa/front", "spiffe://cluster.local/ns/jobs/sa/batch",
	} {
		conn, err := grpc.NewClient(listener.Addr().String(),
			grpc.WithTransportCredentials(credentials.NewTLS(ca.ClientConfig(client))))
		if err != nil {
			fmt.Println(err)
			return
		}
		_, err = healthpb.NewHealthClient(conn).Check(context.Background(), &healthpb.HealthCheckRequest{})
		fmt.Println(client, err)
		_ = conn.Close()
	}
	// Output:
	// spiffe://cluster.local/ns/web/sa/front <nil>
	// spiffe://cluster.local/ns/jobs/sa/batch rpc error: code = PermissionDenied desc = RBAC: access denied
}
