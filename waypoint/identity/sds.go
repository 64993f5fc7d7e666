package identity

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	secretv3 "github.com/envoyproxy/go-control-plane/envoy/service/secret/v3"
)

// An sdsSource is a [CertificateSource] that receives the certificate and the
// roots from an SDS server on a Unix socket, such as the SPIRE agent. Like
// Envoy under Istio's agent, it opens one stream per secret. The server
// identifies the workload through the socket, and renews certificates without a
// request.
type sdsSource struct {
	socketPath string
	node       *corev3.Node
	log        *slog.Logger

	dialOptions []grpc.DialOption // lets tests connect in memory
}

// withoutBuildVersion returns a copy of node, which may be nil, for an SDS
// server. SPIRE takes the build version for Envoy's, and withholds federated
// roots from versions before 1.18.
func withoutBuildVersion(node *corev3.Node) *corev3.Node {
	if node == nil {
		return nil
	}
	node = proto.CloneOf(node)
	node.UserAgentVersionType = nil
	return node
}

const secretTypeURL = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret"

func (s *sdsSource) String() string { return "SDS server at " + s.socketPath }

// Run implements [CertificateSource]. It keeps retrying while the SDS server is
// unreachable or has not registered this workload.
func (s *sdsSource) Run(ctx context.Context, store *SecretStore) error {
	conn, err := grpc.NewClient("unix:"+s.socketPath,
		append([]grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}, s.dialOptions...)...)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }() // no calls are in flight by then
	client := secretv3.NewSecretDiscoveryServiceClient(conn)
	var streams sync.WaitGroup
	for name, apply := range map[string]func(*tlsv3.Secret) error{
		WorkloadSecret:        func(in *tlsv3.Secret) error { return applyCertificateSecret(store, in) },
		TrustBundleSecretName: func(in *tlsv3.Secret) error { return applyRootsSecret(store, in) },
	} {
		streams.Go(func() {
			for failures := 0; ctx.Err() == nil; failures++ {
				applied, err := s.streamSecret(ctx, client, name, apply)
				if ctx.Err() != nil {
					return
				}
				if applied {
					failures = 0
				}
				wait := backoffDelay(failures, maxStartupBackoff)
				s.log.Warn("failed to get a secret from the SDS server; retrying", "secret", name,
					"socket", s.socketPath,
					"in", wait.Round(time.Millisecond), "error", addSPIRETroubleshootingHint(err))
				_ = sleepContext(ctx, wait) // the loop condition checks ctx
			}
		})
	}
	streams.Wait()
	return ctx.Err()
}

// addSPIRETroubleshootingHint adds troubleshooting advice to err if it is one
// of the errors that the SPIRE agent returns for an unregistered workload.
func addSPIRETroubleshootingHint(err error) error {
	switch grpcstatus.Code(err) {
	case codes.InvalidArgument, codes.PermissionDenied:
		return fmt.Errorf("%w (check that the workload is registered: SPIRE needs a ClusterSPIFFEID or an entry that selects this pod)", err)
	}
	return err
}

// streamSecret subscribes to the named secret on an SDS server and passes each
// version to the callback until the stream fails. The boolean result reports
// whether the callback accepted at least one version.
func (s *sdsSource) streamSecret(
	ctx context.Context, client secretv3.SecretDiscoveryServiceClient, name string, apply func(*tlsv3.Secret) error,
) (applied bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := client.StreamSecrets(ctx)
	if err != nil {
		return false, err
	}
	request := &discoveryv3.DiscoveryRequest{Node: s.node, TypeUrl: secretTypeURL, ResourceNames: []string{name}}
	for {
		if err := stream.Send(request); err != nil {
			// Send only reports that the stream has ended. Recv returns the
			// cause.
			_, err = stream.Recv()
			return applied, err
		}
		response, err := stream.Recv()
		if err != nil {
			return applied, err
		}
		request = &discoveryv3.DiscoveryRequest{
			TypeUrl:       secretTypeURL,
			ResourceNames: []string{name},
			ResponseNonce: response.GetNonce(),
			VersionInfo:   request.GetVersionInfo(),
		}
		if err := applySDSResponse(response, name, apply); err != nil {
			s.log.Error("failed to apply a secret from the SDS server; keeping the previous one", "secret",
				name, "error", err)
			request.ErrorDetail = &status.Status{Code: int32(codes.InvalidArgument), Message: err.Error()}
			continue
		}
		request.VersionInfo = response.GetVersionInfo()
		applied = true
	}
}

func applySDSResponse(response *discoveryv3.DiscoveryResponse, name string, apply func(*tlsv3.Secret) error) error {
	for _, r := range response.GetResources() {
		var in tlsv3.Secret
		if err := r.UnmarshalTo(&in); err != nil {
			return err
		}
		if in.GetName() == name {
			return apply(&in)
		}
	}
	return fmt.Errorf("the response does not contain secret %q", name)
}

func applyCertificateSecret(store *SecretStore, in *tlsv3.Secret) error {
	c := in.GetTlsCertificate()
	chain, err := readDataSource(store.rootDir, c.GetCertificateChain())
	if err != nil {
		return err
	}
	key, err := readDataSource(store.rootDir, c.GetPrivateKey())
	if err != nil {
		return err
	}
	return store.SetWorkloadCert(chain, key)
}

// applyRootsSecret stores the trust bundle from an SDS secret. The secret holds
// either the roots of the mesh or, with the SPIFFE validator, the roots of
// several trust domains.
func applyRootsSecret(store *SecretStore, in *tlsv3.Secret) error {
	v := in.GetValidationContext()
	custom := v.GetCustomValidatorConfig()
	if custom == nil {
		roots, err := readDataSource(store.rootDir, v.GetTrustedCa())
		if err == nil && len(roots) == 0 {
			err = errors.New("it contains no root certificates")
		}
		if err != nil {
			return err
		}
		return store.SetTrustAnchors(roots)
	}
	var config tlsv3.SPIFFECertValidatorConfig
	if err := custom.GetTypedConfig().UnmarshalTo(&config); err != nil {
		return fmt.Errorf("validator %s: %w", custom.GetName(), err)
	}
	domains := map[string][]byte{}
	for _, d := range config.GetTrustDomains() {
		roots, err := readDataSource(store.rootDir, d.GetTrustBundle())
		if err != nil {
			return fmt.Errorf("trust domain %s: %w", d.GetName(), err)
		}
		domains[d.GetName()] = roots
	}
	return store.SetTrustDomains(domains)
}

// socketPollInterval is how often findSDSSocket checks for an SDS server while
// waiting for it to start.
const socketPollInterval = 100 * time.Millisecond

// findSDSSocket reports whether an external SDS server provides this workload's
// certificate, and returns the path of its socket. A server is assumed in any
// of these cases:
//   - A non-default socket name is configured.
//   - The socket directory is mounted read-only, as the SPIFFE CSI driver does.
//     The server may not have started yet.
//   - A server listens on the default socket within c.SDSTimeout.
//
// Falling back to istiod in these cases would give the workload a different
// identity from the one its operator chose.
func findSDSSocket(c SourceConfig) (socket string, found bool, err error) {
	name := cmp.Or(c.SDSSocket, defaultSDSSocket)
	if filepath.Base(name) != name {
		return "", false,
			fmt.Errorf("invalid WORKLOAD_IDENTITY_SOCKET_FILE %q: must be the name of a file in ./%s, without a directory", name, sdsSocketDir)
	}
	dir := findSDSSocketDir(c.RootDir, name)
	if socket, err = filepath.Abs(filepath.Join(dir, name)); err != nil {
		return "", false, err
	}
	if name != defaultSDSSocket || isReadOnlyMount(dir) {
		return socket, true, nil
	}
	for end := time.Now().Add(c.SDSTimeout); ; time.Sleep(socketPollInterval) {
		// A socket file without a listener is stale. Istio's agent ignores it
		// too.
		if isListening(socket) {
			return socket, true, nil
		}
		if !time.Now().Before(end) {
			return "", false, nil
		}
	}
}

// findSDSSocketDir returns the directory for the SDS socket with the given name.
// Istio's SPIRE guide mounts it below /run, to which /var/run is a link in
// Istio's image. In this proxy's image, that directory exists only if it is
// mounted.
func findSDSSocketDir(root, name string) string {
	usual := filepath.Join(root, sdsSocketDir)
	belowRun := filepath.Join(root, strings.TrimPrefix(sdsSocketDir, "var/"))
	if _, err := os.Stat(belowRun); err != nil || isListening(filepath.Join(usual, name)) {
		return usual
	}
	return belowRun
}

// isReadOnlyMount reports whether dir is on a read-only file system.
func isReadOnlyMount(dir string) bool {
	f, err := os.CreateTemp(dir, ".mine-")
	if err != nil {
		return errors.Is(err, syscall.EROFS)
	}
	_ = f.Close()
	_ = os.Remove(f.Name()) // a leftover empty file is harmless
	return false
}
