package identity

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	discoveryv3 "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	secretv3 "github.com/envoyproxy/go-control-plane/envoy/service/secret/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A fakeSPIREAgent is an SDS server that behaves like the SPIRE agent
// (pkg/agent/endpoints/sdsv3). It serves the names "default" and "ROOTCA", and
// rejects all other names and all unregistered workloads. It resends a secret
// when it changes, and ignores requests that do not carry its latest nonce.
type fakeSPIREAgent struct {
	secretv3.UnimplementedSecretDiscoveryServiceServer
	mu             sync.Mutex
	secrets        map[string]*tlsv3.Secret // nil if the workload is not registered
	version        int
	secretsChanged chan struct{} // closed at the next change
	ackedVersions  map[string]string
	protocolErrors []string
}

func (a *fakeSPIREAgent) setSecrets(secrets ...*tlsv3.Secret) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.secrets = map[string]*tlsv3.Secret{}
	for _, s := range secrets {
		a.secrets[s.GetName()] = s
	}
	a.version++
	close(a.secretsChanged)
	a.secretsChanged = make(chan struct{})
}

func (a *fakeSPIREAgent) snapshot() (secrets map[string]*tlsv3.Secret, version string, changed chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.secrets, fmt.Sprint(a.version), a.secretsChanged
}

func (a *fakeSPIREAgent) recordProtocolError(format string, args ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.protocolErrors = append(a.protocolErrors, fmt.Sprintf(format, args...))
}

func (a *fakeSPIREAgent) StreamSecrets(stream secretv3.SecretDiscoveryService_StreamSecretsServer) error {
	requests, over := make(chan *discoveryv3.DiscoveryRequest), make(chan struct{})
	go func() {
		for {
			r, err := stream.Recv()
			if err != nil {
				close(over)
				return
			}
			select {
			case requests <- r:
			case <-stream.Context().Done():
				return
			}
		}
	}()
	var last *discoveryv3.DiscoveryRequest
	var open []string // nonces of unacknowledged responses
	nonce, sent := "", ""
	secrets, version, changed := a.snapshot()
	for {
		select {
		case r := <-requests:
			want := nonce
			if len(open) > 0 {
				want = open[0]
				open = open[1:]
			}
			if r.GetResponseNonce() != want && nonce != "" {
				a.recordProtocolError("nonce %q, want %q", r.GetResponseNonce(), want)
				continue
			}
			if want != nonce { // a newer response has superseded it
				continue
			}
			if nonce == "" && r.GetNode().GetId() == "" {
				a.recordProtocolError("the first request does not say who asks")
			}
			a.mu.Lock()
			if nonce != "" && r.GetErrorDetail() == nil && r.GetVersionInfo() == sent {
				a.ackedVersions[r.GetResourceNames()[0]] = sent
			}
			a.mu.Unlock()
			again := last == nil || !slices.Equal(last.GetResourceNames(), r.GetResourceNames())
			if last = r; !again {
				continue
			}
		case <-changed:
			if secrets, version, changed = a.snapshot(); last == nil {
				continue
			}
		case <-over:
			return nil
		}
		response := &discoveryv3.DiscoveryResponse{
			TypeUrl:     last.GetTypeUrl(),
			VersionInfo: version,
			Nonce:       fmt.Sprintf("%s-%d", version, time.Now().UnixNano()),
		}
		for _, name := range last.GetResourceNames() {
			if secrets[name] == nil {
				return status.Errorf(codes.InvalidArgument,
					"workload is not authorized for the requested identities %q", name)
			}
			response.Resources = append(response.Resources, testutil.Any(secrets[name]))
		}
		if err := stream.Send(response); err != nil {
			return err
		}
		nonce = response.GetNonce()
		sent = version
		open = append(open, nonce)
	}
}

// listen serves on the Unix socket until the test ends or the returned function
// is called.
func (a *fakeSPIREAgent) listen(t *testing.T, socket string) (end func()) {
	t.Helper()
	testutil.NoError(t, os.MkdirAll(filepath.Dir(socket), 0o750))
	server := grpc.NewServer()
	secretv3.RegisterSecretDiscoveryServiceServer(server, a)
	l := testutil.Must(net.Listen("unix", socket))
	go func() { _ = server.Serve(l) }() // returns after Stop
	t.Cleanup(server.Stop)
	return server.Stop
}

func newSPIFFEBundleSecret(domains map[string][]byte) *tlsv3.Secret {
	config := &tlsv3.SPIFFECertValidatorConfig{}
	for name, pem := range domains {
		config.TrustDomains = append(config.TrustDomains,
			&tlsv3.SPIFFECertValidatorConfig_TrustDomain{Name: name, TrustBundle: inlineDataSource(pem)})
	}
	return &tlsv3.Secret{Name: TrustBundleSecretName,
		Type: &tlsv3.Secret_ValidationContext{ValidationContext: &tlsv3.CertificateValidationContext{
			CustomValidatorConfig: &corev3.TypedExtensionConfig{
				Name:        "envoy.tls.cert_validator.spiffe",
				TypedConfig: testutil.Any(config),
			},
		}}}
}

// TestSPIRECertificateRotation verifies that the source receives the initial
// and renewed certificates from a SPIRE agent, including after the agent
// restarts.
func TestSPIRECertificateRotation(t *testing.T) {
	// A path in TMPDIR can exceed the maximum length of a socket path.
	dir := testutil.Must(os.MkdirTemp("/tmp", "sds"))
	defer func() { _ = os.RemoveAll(dir) }()
	socket := filepath.Join(dir, sdsSocketDir, "socket")
	a := &fakeSPIREAgent{secretsChanged: make(chan struct{}), ackedVersions: map[string]string{}}
	end := a.listen(t, socket)
	source := testutil.Must(NewSource(SourceConfig{
		RootDir: dir,
		Log:     slog.New(slog.DiscardHandler),
		Node:    &corev3.Node{Id: "waypoint~10.0.0.1~w.shop~shop.svc.cluster.local"},
	}))
	store := NewStore(StoreOptions{RootDir: dir})
	defer store.Close()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- source.Run(ctx, store) }()

	ca, other := newTestCA(t, "mesh", nil), newTestCA(t, "partner", nil)
	issue := func() (*tlsv3.Secret, string) {
		chain, key := ca.issue(t, leafSpec{uris: []string{"spiffe://mesh.example/ns/shop/sa/waypoint"}})
		pair, _, err := parseKeyPair(chain, key)
		testutil.NoError(t, err)
		return newCertificateSecret(WorkloadSecret, chain, key), pair.Leaf.SerialNumber.String()
	}
	serves := func(serial string) {
		t.Helper()
		testutil.WaitFor(t, "certificate "+serial, func() bool {
			e := store.ensure(WorkloadSecret, true).current.Load()
			return store.SecretError(TrustBundleSecretName) == nil && e != nil &&
				e.Chain[0].SerialNumber.String() == serial
		})
	}
	// The workload is not registered until this point.
	roots := newSPIFFEBundleSecret(map[string][]byte{"mesh.example": ca.pem, "partner.example": other.pem})
	first, serial := issue()
	a.setSecrets(first, roots)
	serves(serial)
	second, serial := issue()
	a.setSecrets(second, roots)
	serves(serial)
	// An unusable secret is rejected, and the previous one stays active.
	a.setSecrets(newCertificateSecret(WorkloadSecret, []byte("nonsense"), nil), roots)
	third, next := issue()
	end() // restart the agent
	serves(serial)
	a.listen(t, socket)
	a.setSecrets(third, roots)
	serves(next)
	testutil.WaitFor(t, "the newest version is confirmed", func() bool {
		_, version, _ := a.snapshot()
		a.mu.Lock()
		defer a.mu.Unlock()
		return a.ackedVersions[WorkloadSecret] == version && a.ackedVersions[TrustBundleSecretName] == version
	})
	if len(a.protocolErrors) > 0 {
		t.Error(a.protocolErrors)
	}

	// The roots of a trust domain are valid only for the identities of that
	// domain.
	v := testutil.Must((&validationContextProvider{
		rootDir:     dir,
		secretEntry: store.ensure(TrustBundleSecretName, true),
	}).currentVerifier())
	for _, c := range []struct {
		by   *testCA
		id   string
		good bool
	}{
		{ca, "spiffe://mesh.example/ns/a/sa/b", true}, {other, "spiffe://partner.example/ns/a/sa/b", true},
		{other, "spiffe://mesh.example/ns/a/sa/b", false}, {ca, "spiffe://stranger.example/ns/a/sa/b", false},
	} {
		chain, key := c.by.issue(t, leafSpec{uris: []string{c.id}})
		_, certs, err := parseKeyPair(chain, key)
		testutil.NoError(t, err)
		if err := v.verifyPeer(certs, x509.ExtKeyUsageClientAuth, time.Now(), nil, nil); (err == nil) != c.good {
			t.Errorf("verifyPeer() of %s issued by %s = %v, want valid = %v", c.id, c.by.cert.Subject, err, c.good)
		}
	}
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
