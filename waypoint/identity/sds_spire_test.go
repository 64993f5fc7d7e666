package identity

import (
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	secretv3 "github.com/envoyproxy/go-control-plane/envoy/service/secret/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

type nodeRecorder struct {
	secretv3.UnimplementedSecretDiscoveryServiceServer
	nodes chan *corev3.Node
}

func (r nodeRecorder) StreamSecrets(s secretv3.SecretDiscoveryService_StreamSecretsServer) error {
	request, err := s.Recv()
	r.nodes <- request.GetNode()
	<-s.Context().Done()
	return err
}

// TestSDSNodeDoesNotLookLikeOldEnvoy gives the source the node of a release build.
// SPIRE takes its build version for Envoy's, and serves federated roots only if
// that is absent or at least 1.18.
func TestSDSNodeDoesNotLookLikeOldEnvoy(t *testing.T) {
	dir := testutil.Must(os.MkdirTemp("/tmp", "sds"))
	defer func() { _ = os.RemoveAll(dir) }()
	testutil.NoError(t, os.MkdirAll(filepath.Join(dir, sdsSocketDir), 0o750))
	l := testutil.Must(net.Listen("unix", filepath.Join(dir, sdsSocketDir, "socket")))
	server, agent := grpc.NewServer(), nodeRecorder{nodes: make(chan *corev3.Node, 10)}
	secretv3.RegisterSecretDiscoveryServiceServer(server, agent)
	go func() { _ = server.Serve(l) }()
	defer server.Stop()

	node := &corev3.Node{Id: "waypoint", UserAgentVersionType: &corev3.Node_UserAgentBuildVersion{
		UserAgentBuildVersion: &corev3.BuildVersion{Version: &typev3.SemanticVersion{MinorNumber: 1}},
	}}
	source := testutil.Must(NewSource(SourceConfig{RootDir: dir, Log: slog.New(slog.DiscardHandler), Node: node}))
	store := NewStore(StoreOptions{RootDir: dir})
	defer store.Close()
	go func() { _ = source.Run(t.Context(), store) }()
	v := (<-agent.nodes).GetUserAgentBuildVersion().GetVersion()
	if v != nil && v.MajorNumber*1000+v.MinorNumber < 1018 {
		t.Errorf("the SDS request has the build version %d.%d, want none", v.MajorNumber, v.MinorNumber)
	}
}

// TestSDSSocketIsFoundBelowRun has both directories, as a pod does whose
// template mounts an empty one below /var/run.
func TestSDSSocketIsFoundBelowRun(t *testing.T) {
	dirs := []string{"run/secrets/workload-spiffe-uds", sdsSocketDir}
	for _, mounted := range dirs {
		root := testutil.Must(os.MkdirTemp("/tmp", "sds")) // TMPDIR can be too long for a socket
		t.Cleanup(func() { _ = os.RemoveAll(root) })
		for _, dir := range dirs {
			testutil.NoError(t, os.MkdirAll(filepath.Join(root, dir), 0o750))
		}
		want := filepath.Join(root, mounted, "socket")
		l := testutil.Must(net.Listen("unix", want))
		t.Cleanup(func() { _ = l.Close() })
		if got, found, err := findSDSSocket(SourceConfig{RootDir: root}); got != want || !found {
			t.Errorf("findSDSSocket() = %q, %t, %v, want %q", got, found, err, want)
		}
	}
}
