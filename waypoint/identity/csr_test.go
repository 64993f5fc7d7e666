package identity

import (
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	securityv1 "istio.io/api/security/v1alpha1"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// A fakeCAServer implements Istio's CSR service and issues real certificates.
type fakeCAServer struct {
	securityv1.UnimplementedIstioCertificateServiceServer
	ca *testCA

	mu               sync.Mutex
	ttl              time.Duration
	expectedToken    string // expected token; if empty, none may be sent
	responseDelay    time.Duration
	extraRoots       []byte
	rootsOverride    *string  // sent instead of the CA's roots
	identityOverride string   // issued regardless of the request
	nextErrors       []error  // for the next calls; nil means success
	chainOverride    []string // sent instead of the issued chain
	requests         []*securityv1.IstioCertificateRequest
	receivedMetadata []metadata.MD
}

func (s *fakeCAServer) CreateCertificate(
	ctx context.Context, req *securityv1.IstioCertificateRequest,
) (*securityv1.IstioCertificateResponse, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	s.mu.Lock()
	s.requests = append(s.requests, req)
	s.receivedMetadata = append(s.receivedMetadata, md)
	delay := s.responseDelay
	s.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.nextErrors) > 0 {
		err := s.nextErrors[0]
		s.nextErrors = s.nextErrors[1:]
		if err != nil {
			return nil, err
		}
	}
	got := md.Get("authorization")
	if (s.expectedToken == "" && len(got) > 0) ||
		(s.expectedToken != "" && (len(got) != 1 || got[0] != "Bearer "+s.expectedToken)) {
		return nil, status.Errorf(codes.Unauthenticated, "token %q", got)
	}
	if s.chainOverride != nil {
		return &securityv1.IstioCertificateResponse{CertChain: s.chainOverride}, nil
	}
	block, _ := pem.Decode([]byte(req.GetCsr()))
	csr, err := x509.ParseCertificateRequest(block.Bytes)
	if err != nil || csr.CheckSignature() != nil || len(csr.Subject.Names) != 0 {
		return nil, status.Error(codes.InvalidArgument, "bad CSR")
	}
	var uris []string
	for _, u := range csr.URIs {
		uris = append(uris, cmp.Or(s.identityOverride, u.String()))
	}
	chain, _ := s.ca.issue(stubTestingTB{}, leafSpec{uris: uris, key: csr.PublicKey, notAfter: time.Now().Add(s.ttl)})
	return &securityv1.IstioCertificateResponse{
		CertChain: []string{string(chain), *cmp.Or(s.rootsOverride, new(string(s.extraRoots)+string(s.ca.pem)))},
	}, nil
}

// stubTestingTB is a testing.TB that implements only Helper. It lets the server
// goroutine call test helpers that need nothing else.
type stubTestingTB struct{ testing.TB }

func (stubTestingTB) Helper() {}

func (s *fakeCAServer) withLock(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *fakeCAServer) requestCount() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.requests)
}

// startCA starts a fake CA that serves TLS with a certificate for istiod. It
// returns the CA and a SourceConfig whose root directory is laid out as in the
// container.
func startCA(t *testing.T) (*fakeCAServer, SourceConfig) {
	t.Helper()
	return startCAOn(t, testutil.Must(net.Listen("tcp", "127.0.0.1:0")))
}

func startCAOn(t *testing.T, ln net.Listener) (*fakeCAServer, SourceConfig) {
	t.Helper()
	ca := newTestCA(t, "mesh", nil)
	s := &fakeCAServer{ca: ca, ttl: time.Hour, expectedToken: "token-1"}
	chain, key := ca.issue(t, leafSpec{dns: []string{"istiod.istio-system.svc"}, notAfter: ca.cert.NotAfter})
	pair := testutil.Must(tls.X509KeyPair(chain, key))
	srv := grpc.NewServer(grpc.Creds(credentials.NewServerTLSFromCert(&pair)))
	securityv1.RegisterIstioCertificateServiceServer(srv, s)
	go func() { _ = srv.Serve(ln) }()
	t.Cleanup(srv.Stop)
	dir := t.TempDir()
	writeFile(t, []byte("token-1\n"), dir, defaultTokenFile)
	writeFile(t, ca.pem, dir, istiodRootFile)
	return s, SourceConfig{
		RootDir: dir,
		CSR: CSRConfig{
			Address:        ln.Addr().String(),
			ServerName:     "istiod.istio-system.svc",
			ClusterID:      "Kubernetes",
			Headers:        map[string]string{"x-team": "blue"},
			CertSigner:     "clusterissuers.example.com/mesh",
			TrustDomain:    "cluster.local",
			Namespace:      "default",
			ServiceAccount: "waypoint",
			KeyKind:        KeyKind{ECDSA: true},
		},
	}
}

func runSource(t *testing.T, cfg SourceConfig) *SecretStore {
	t.Helper()
	return runSourceWithStore(t, cfg, NewStore(StoreOptions{RootDir: cfg.RootDir}))
}

func runSourceWithStore(t *testing.T, cfg SourceConfig, store *SecretStore) *SecretStore {
	t.Helper()
	return runSourceUntilTestEnds(t, testutil.Must(NewSource(cfg)), store)
}

// runSourceUntilTestEnds runs the certificate source src in the background
// until the test ends. It returns the given Store, which src keeps updated.
func runSourceUntilTestEnds(t *testing.T, src CertificateSource, store *SecretStore) *SecretStore {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- src.Run(ctx, store) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("Run() = %v, want context.Canceled", err)
		}
		store.Close()
	})
	return store
}

func workloadCertSerialNumber(s *SecretStore) string {
	for _, sec := range s.Secrets() {
		if sec.Name == WorkloadSecret && len(sec.Chain) > 0 {
			return sec.Chain[0].SerialNumber.String()
		}
	}
	return ""
}

func TestCertificateIsIssuedAndRotated(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		ca, root := s.ca, s.source.rootDir
		ca.withLock(func() { ca.ttl = 3 * time.Second })
		s.source.outputDir = resolveOutputDir(SourceConfig{RootDir: root, OutputDir: "out"})
		store := runSourceUntilTestEnds(t, s.source, s.store)
		testutil.WaitFor(t, "first certificate", func() bool {
			return store.Ready(WorkloadSecret) && store.Ready(TrustBundleSecretName)
		})

		ca.mu.Lock()
		req, md := ca.requests[0], ca.receivedMetadata[0]
		ca.mu.Unlock()
		if req.GetValidityDuration() != 86400 ||
			req.GetMetadata().GetFields()["CertSigner"].GetStringValue() != "clusterissuers.example.com/mesh" {
			t.Errorf("CSR = %v, want a validity of one day and the configured signer", req)
		}
		if md.Get("clusterid")[0] != "Kubernetes" || md.Get("x-team")[0] != "blue" {
			t.Errorf("metadata = %v, want clusterid Kubernetes and x-team blue", md)
		}

		// Open a connection that will outlive its certificate.
		peer := newWorkloadStore(t, ca.ca, clientID)
		server := newHBONEServerContext(t, store)
		client := testutil.Must(peer.ClientTLS(parseUpstreamContext(t,
			`{`+hboneCommonContextJSON+`}`))).Config(ConnOptions{})
		srv1, cli1, srvErr, _ := runHandshake(t, server.Config(), client)
		wantError(t, srvErr, "")

		first := workloadCertSerialNumber(store)
		start := time.Now()
		// Replace the token as the kubelet does. The next call must send the
		// new token.
		writeFile(t, []byte("token-2"), root, defaultTokenFile)
		ca.withLock(func() { ca.expectedToken = "token-2" })
		testutil.WaitFor(t, "rotation", func() bool { return workloadCertSerialNumber(store) != first })
		if d := time.Since(start); d > 2800*time.Millisecond { // must be before expiry
			t.Errorf("rotated after %v, want about half of the 3s lifetime", d)
		}
		testutil.WaitFor(t, "second rotation, past the end of the first certificate", func() bool {
			return time.Since(start) > 3100*time.Millisecond
		})
		if _, err := srv1.Write([]byte("y")); err != nil {
			t.Fatal(err)
		}
		if _, err := cli1.Read(make([]byte, 1)); err != nil {
			t.Errorf("Read() after the rotation failed: %v", err)
		}
		_, _, srvErr, cliErr := runHandshake(t, server.Config(), client)
		wantError(t, srvErr, "")
		wantError(t, cliErr, "")
		for _, f := range []string{keyFile, certChainFile, rootCertFile} {
			st, err := os.Stat(filepath.Join(root, "out", f))
			if err != nil || st.Mode().Perm() != 0o600 {
				t.Errorf("Stat() of %s in OUTPUT_CERTS: error = %v, want a file with mode 0600", f, err)
			}
		}
		if exp, ok := store.Status(WorkloadSecret).Expiry(); !ok || time.Until(exp) > 3*time.Second {
			t.Errorf("Expiry() = %v, %v, want within 3s", exp, ok)
		}
	})
}

func TestCSRRetriesQuicklyThenSlowly(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		s.ca.withLock(func() {
			s.ca.nextErrors = []error{
				status.Error(codes.Unavailable, "starting"), status.Error(codes.Internal, "again"),
			}
		})
		start := time.Now()
		store := runSourceUntilTestEnds(t, s.source, s.store)
		testutil.WaitFor(t, "certificate after two retriable errors", func() bool {
			return store.Ready(WorkloadSecret)
		})
		if d := time.Since(start); d < 250*time.Millisecond || d > 500*time.Millisecond {
			t.Errorf("took %v; want the pauses of 100 and 200 ms", d)
		}
		seen := s.observedAttempts()
		if len(seen) != 3 {
			t.Fatalf("attempts = %v, want three", seen)
		}
		if seen[0].grpcStatusCode == codes.OK {
			t.Error("first attempt's status = OK, want a failure")
		}
		if seen[2].grpcStatusCode != codes.OK {
			t.Errorf("last attempt's status = %v, want OK", seen[2].grpcStatusCode)
		}
	})
}

func TestFailedRenewalKeepsCertificate(t *testing.T) {
	runCSRSimulation(t, func(t *testing.T, s *csrSimulation) {
		ca := s.ca
		ca.ttl = 2 * time.Second
		// Not retriable, so Run's loop retries.
		ca.nextErrors = []error{status.Error(codes.Unauthenticated, "no")}
		store := runSourceUntilTestEnds(t, s.source, s.store)
		testutil.WaitFor(t, "certificate", func() bool { return store.Ready(WorkloadSecret) })
		first := workloadCertSerialNumber(store)
		ca.withLock(func() { ca.expectedToken = "changed" })
		n := ca.requestCount()
		testutil.WaitFor(t, "refused renewals", func() bool { return ca.requestCount() > n+1 })
		if workloadCertSerialNumber(store) != first || !store.Ready(WorkloadSecret) {
			t.Error("a failed renewal lost the old certificate")
		}
		ca.withLock(func() { ca.expectedToken = "token-1" })
		testutil.WaitFor(t, "renewal after the CA came back", func() bool {
			return workloadCertSerialNumber(store) != first
		})
	})
}

func TestCSRRejectsInvalidResponses(t *testing.T) {
	ca, cfg := startCA(t)
	src := testutil.Must(newCSRSource(withDiscardLogger(cfg)))
	store := NewStore(StoreOptions{RootDir: cfg.RootDir})
	defer store.Close()
	other, _ := ca.ca.issue(t, leafSpec{uris: []string{waypointID}})
	for _, tc := range []struct {
		name     string
		response []string
		err      string
	}{
		{"one element", []string{string(other)}, "has 1 certificate(s)"},
		{"another key", []string{string(other), string(ca.ca.pem)}, "private key does not match"},
		{"no certificate", []string{"x", string(ca.ca.pem)}, "invalid response from the CA"},
	} {
		ca.withLock(func() { ca.chainOverride = tc.response })
		_, err := src.renew(t.Context(), store)
		wantError(t, err, tc.err)
	}
	ca.withLock(func() {
		ca.chainOverride = nil
		ca.ttl = -time.Second
	})
	_, err := src.renew(t.Context(), store)
	wantError(t, err, "check for clock skew")
	if store.Ready(WorkloadSecret) {
		t.Error("the store is ready after an invalid response, want not ready")
	}
}

// TestMeshCRLAppliesToCAAndFileSources verifies that the revocation lists that
// istiod distributes, including later updates, apply whether the certificate is
// issued by the CA or mounted. It follows the advice of waypoint status, which is
// to renew an expired list without a restart.
func TestMeshCRLAppliesToCAAndFileSources(t *testing.T) {
	t.Parallel()
	ca, fromCA := startCA(t)
	fromFiles := SourceConfig{RootDir: t.TempDir(), FileMountedCerts: true}
	chain, key := ca.ca.issue(t, leafSpec{uris: []string{waypointID}})
	for name, content := range map[string][]byte{certChainFile: chain, keyFile: key, rootCertFile: ca.ca.pem} {
		writeFile(t, content, fromFiles.RootDir, fileMountedDir, name)
	}
	chain, key = ca.ca.issue(t, leafSpec{uris: []string{clientID}})
	client := &tls.Config{
		Certificates:       []tls.Certificate{testutil.Must(tls.X509KeyPair(chain, key))},
		NextProtos:         []string{"h2"},
		InsecureSkipVerify: true,
	}
	for name, cfg := range map[string]SourceConfig{"CA": fromCA, "files": fromFiles} {
		writeFile(t, ca.ca.issueCRLUntil(t, time.Now().Add(-time.Minute)), cfg.RootDir, istiodCRLFile)
		store := runSource(t, cfg)
		testutil.WaitFor(t, name+": certificate", func() bool {
			return store.Ready(WorkloadSecret) && store.Ready(TrustBundleSecretName)
		})
		server := newHBONEServerContext(t, store)
		_, _, err, _ := runHandshake(t, server.Config(), client)
		if _, ok := errors.AsType[*NoCurrentCRLError](err); !ok {
			t.Errorf("%s: with an expired list, the handshake returned %v, want a NoCurrentCRLError", name, err)
		}

		writeFile(t, ca.ca.issueCRL(t), cfg.RootDir, istiodCRLFile)
		testutil.WaitFor(t, name+": a handshake after the renewal", func() bool {
			_, _, err, _ := runHandshake(t, server.Config(), client)
			return err == nil
		})

		writeFile(t, ca.ca.issueCRL(t, testutil.Must(parseCertificates(chain))[0].SerialNumber),
			cfg.RootDir, istiodCRLFile)
		testutil.WaitFor(t, name+": refusal of the revoked certificate", func() bool {
			_, _, err, _ := runHandshake(t, server.Config(), client)
			return err != nil && strings.Contains(err.Error(), "was revoked")
		})
	}
}

func withDiscardLogger(c SourceConfig) SourceConfig {
	c.Log = NewStore(StoreOptions{}).log
	return c
}

func TestCSRVerifiesTheCA(t *testing.T) {
	t.Parallel()
	ca, cfg := startCA(t)
	store := NewStore(StoreOptions{RootDir: cfg.RootDir})
	defer store.Close()
	impostor := newTestCA(t, "impostor", nil)
	writeFile(t, impostor.pem, cfg.RootDir, istiodRootFile)
	src := testutil.Must(newCSRSource(withDiscardLogger(cfg)))
	ctx, cancel := context.WithTimeout(t.Context(), testutil.WaitLimit)
	defer cancel()
	_, err := src.renew(ctx, store)
	wantError(t, err, "certificate signed by unknown authority")
	if ca.requestCount() != 0 {
		t.Error("an unverified CA received a request, want none")
	}
	// The root file is read again for the next attempt.
	writeFile(t, ca.ca.pem, cfg.RootDir, istiodRootFile)
	_, err = src.renew(t.Context(), store)
	wantError(t, err, "")

	src.ServerName = "other.svc"
	ctx2, cancel2 := context.WithTimeout(t.Context(), testutil.WaitLimit)
	defer cancel2()
	_, err = src.renew(ctx2, store)
	wantError(t, err, "istiod.istio-system.svc, not other.svc")
}

func TestRenewalDelay(t *testing.T) {
	c := &csrSource{CSRConfig: CSRConfig{RenewalGraceRatio: 0.5, GraceJitter: 0.01}}
	now := time.Now()
	for range 1000 {
		d := c.renewalDelay(now, now.Add(24*time.Hour))
		if d < 11*time.Hour+45*time.Minute || d > 12*time.Hour+15*time.Minute {
			t.Fatalf("renews after %v of 24 h; want 12 h ± 1 %%", d)
		}
	}
	for n := range 20 {
		if d := backoffDelay(n, maxBackoff); d < 250*time.Millisecond || d > 30*time.Second {
			t.Errorf("backoffDelay(%d) = %v, want 250ms to 30s", n, d)
		}
	}
}

func TestCSRKeyTypes(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	for kind, want := range map[KeyKind]string{
		{}: "RSA-2048", {ECDSA: true}: "P-256", {ECDSA: true, UseCurveP384: true}: "P-384", {RSABits: 3072}: "RSA-3072",
	} {
		csrPEM, keyPEM, err := newCSR(kind,
			testutil.Must(newCSRSource(withDiscardLogger(SourceConfig{
				RootDir: ".",
				CSR: CSRConfig{
					Address:        "a:1",
					TrustDomain:    "cluster.local",
					Namespace:      "default",
					ServiceAccount: "waypoint",
				},
			}))).spiffeID)
		wantError(t, err, "")
		block, _ := pem.Decode(csrPEM)
		csr := testutil.Must(x509.ParseCertificateRequest(block.Bytes))
		if csr.URIs[0].String() != waypointID {
			t.Errorf("%+v: CSR URIs = %v, want %v", kind, csr.URIs, waypointID)
		}
		var got string
		switch k := csr.PublicKey.(type) {
		case *rsa.PublicKey:
			got = fmt.Sprint("RSA-", k.N.BitLen())
		case *ecdsa.PublicKey:
			got = k.Params().Name
		}
		if got != want {
			t.Errorf("%+v makes a key of %s, want %s", kind, got, want)
		}
		for _, e := range csr.Extensions {
			if e.Id.Equal(oidSubjectAltName) && !e.Critical {
				t.Error("the SAN extension is not critical, want it critical with an empty subject")
			}
		}
		chain, _ := ca.issue(t, leafSpec{uris: []string{waypointID}, key: csr.PublicKey})
		_, _, err = parseKeyPair(chain, keyPEM)
		wantError(t, err, "")
	}
	_, err := newCSRSource(withDiscardLogger(SourceConfig{
		CSR: CSRConfig{
			Address:        "a:1",
			TrustDomain:    "a",
			Namespace:      "b",
			ServiceAccount: "c",
			KeyKind:        KeyKind{RSABits: 1024},
		},
	}))
	wantError(t, err, "invalid WORKLOAD_RSA_KEY_SIZE 1024")
}

func TestNewSourceChoosesFilesSDSOrCA(t *testing.T) {
	base := func(t *testing.T) SourceConfig {
		return SourceConfig{
			RootDir: t.TempDir(),
			CSR: CSRConfig{
				Address:        "istiod:15012",
				TrustDomain:    "cluster.local",
				Namespace:      "default",
				ServiceAccount: "waypoint",
			},
		}
	}
	c := base(t)
	if got := testutil.Must(NewSource(c)).String(); got != "CA istiod:15012 for "+waypointID {
		t.Errorf("source = %q, want the CA istiod:15012 for %v", got, waypointID)
	}
	for _, f := range []string{certChainFile, keyFile, rootCertFile} {
		writeFile(t, []byte("x"), c.RootDir, credentialDir, f)
	}
	if got := testutil.Must(NewSource(c)).String(); !strings.HasSuffix(got, credentialDir) {
		t.Errorf("source = %q, want the files in %v", got, credentialDir)
	}
	c = base(t)
	c.FileMountedCerts = true // with no files mounted yet
	if got := testutil.Must(NewSource(c)).String(); !strings.HasSuffix(got, fileMountedDir) {
		t.Errorf("source = %q, want the files in %v", got, fileMountedDir)
	}

	c = base(t)
	c.SDSSocket = "spire.sock" // the socket may appear later
	got := testutil.Must(NewSource(c)).String()
	if !strings.HasPrefix(got, "SDS server at /") || !strings.HasSuffix(got, "/spire.sock") {
		t.Errorf("source = %q, want the SDS server at spire.sock", got)
	}
	c.SDSSocket = "../x"
	_, err := NewSource(c)
	wantError(t, err, "without a directory")

	// A live SDS socket means that the operator assigns this workload a
	// different identity.
	c = base(t)
	// A path in TMPDIR can exceed the maximum length of a socket path.
	dir := testutil.Must(os.MkdirTemp("/tmp", "sds"))
	defer func() { _ = os.RemoveAll(dir) }()
	c.RootDir = dir
	testutil.NoError(t, os.MkdirAll(filepath.Join(dir, sdsSocketDir), 0o755))
	ln := testutil.Must(net.Listen("unix", filepath.Join(dir, sdsSocketDir, "socket")))
	if got := testutil.Must(NewSource(c)).String(); !strings.HasPrefix(got, "SDS server at ") {
		t.Errorf("source = %q, want an SDS server", got)
	}
	ln.(*net.UnixListener).SetUnlinkOnClose(false)
	_ = ln.Close()
	if got := testutil.Must(NewSource(c)).String(); !strings.HasPrefix(got, "CA ") {
		t.Errorf("source with a leftover socket = %q, want the CA", got)
	}
}
