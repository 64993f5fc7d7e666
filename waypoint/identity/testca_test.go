package identity

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// Ready reports whether the named secret can be used in a handshake.
func (s *SecretStore) Ready(name string) bool { return s.SecretError(name) == nil }

// A testCA is a certificate authority for tests, with its private key.
type testCA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  []byte
}

func newTestCA(t testing.TB, name string, parent *testCA) *testCA {
	t.Helper()
	c := testpki.NewCA(name)
	if parent != nil {
		c = parent.issuer().Issue(testpki.CATemplate(name))
	}
	return &testCA{cert: c.Leaf, key: c.Key.(*ecdsa.PrivateKey), pem: c.PEM()}
}

func (ca *testCA) issuer() *testpki.Certificate {
	return &testpki.Certificate{Leaf: ca.cert, Key: ca.key}
}

func encodeCertPEM(der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// A leafSpec describes a leaf certificate for a testCA to issue.
type leafSpec struct {
	uris, dns []string
	ips       []net.IP
	rawSAN    []byte // raw oidSubjectAltName; replaces the names above
	notBefore time.Time
	notAfter  time.Time
	// The default is server and client authentication, as in istiod's
	// certificates.
	extKeyUsages []x509.ExtKeyUsage
	key          any // public key; generated if nil
}

func (ca *testCA) issue(t testing.TB, l leafSpec) (chain, key []byte) {
	t.Helper()
	template := testpki.WorkloadTemplate(l.uris...)
	template.DNSNames = l.dns
	template.IPAddresses = l.ips
	template.NotBefore = cmp.Or(l.notBefore, time.Now().Add(-2*time.Minute))
	template.NotAfter = cmp.Or(l.notAfter, time.Now().Add(time.Hour))
	if l.extKeyUsages != nil {
		template.ExtKeyUsage = l.extKeyUsages
	}
	if l.rawSAN != nil {
		template.ExtraExtensions = []pkix.Extension{{Id: oidSubjectAltName, Value: l.rawSAN}}
	}
	if l.key != nil {
		return encodeCertPEM(ca.issuer().Sign(template, l.key).Raw), nil
	}
	c := ca.issuer().Issue(template)
	return c.PEM(), c.KeyPEM()
}

func (ca *testCA) issueCRL(t testing.TB, revoked ...*big.Int) []byte {
	t.Helper()
	return ca.issueCRLUntil(t, time.Now().Add(time.Hour), revoked...)
}

// issueCRLUntil is like issueCRL, but the list expires at nextUpdate.
func (ca *testCA) issueCRLUntil(t testing.TB, nextUpdate time.Time, revoked ...*big.Int) []byte {
	t.Helper()
	tmpl := &x509.RevocationList{
		Number:     big.NewInt(1),
		ThisUpdate: nextUpdate.Add(-time.Hour - time.Minute),
		NextUpdate: nextUpdate,
	}
	for _, s := range revoked {
		tmpl.RevokedCertificateEntries = append(tmpl.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: s, RevocationTime: time.Now().Add(-time.Minute)})
	}
	der := testutil.Must(x509.CreateRevocationList(rand.Reader, tmpl, ca.cert, ca.key))
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// wantLines verifies the lines that were logged since the previous call. Each
// element of texts is the pattern for one line. A pattern consists of fragments
// separated by "…", and the line must contain all of them.
func wantLines(t testing.TB, log *testutil.Buffer, texts ...string) {
	t.Helper()
	all := log.Take()
	got := slices.Collect(strings.Lines(all))
	has := func(line, text string) bool {
		return !slices.ContainsFunc(strings.Split(text, "…"), func(part string) bool {
			return !strings.Contains(line, part)
		})
	}
	if !slices.EqualFunc(got, texts, has) {
		t.Errorf("log =\n%swant lines that match %q", all, texts)
	}
}

// newFilePollingStore returns a store for use in simulated time. It does not
// use inotify, and reloads its files every fileResyncInterval.
func newFilePollingStore(t testing.TB, root string, log *testutil.Buffer) *SecretStore {
	s := NewStore(StoreOptions{RootDir: root, Log: log.Logger()})
	s.watcher.started = true
	go s.watcher.run(nil)
	t.Cleanup(s.Close)
	return s
}

// advanceTime advances simulated time by d and waits until all work that is due
// has finished.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// findSecretStatus returns the entry for name in s.Secrets, or the zero value
// if the name is not listed.
func findSecretStatus(s *SecretStore, name string) SecretStatus {
	for _, st := range s.Secrets() {
		if st.Name == name {
			return st
		}
	}
	return SecretStatus{}
}

// checkTrustedRootNames checks that the named secret trusts exactly the CAs
// with the common names in want.
func checkTrustedRootNames(t testing.TB, s *SecretStore, name string, want ...string) {
	t.Helper()
	var got []string
	for _, c := range findSecretStatus(s, name).TrustedRoots {
		got = append(got, c.Subject.CommonName)
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s trusts %q, want %q", name, got, want)
	}
}

// issueChain issues a certificate for l and returns it parsed, as a peer's
// chain.
func (ca *testCA) issueChain(t testing.TB, l leafSpec) []*x509.Certificate {
	t.Helper()
	chain, _ := ca.issue(t, l)
	return testutil.Must(parseCertificates(chain))
}

func removeFile(t testing.TB, path ...string) {
	t.Helper()
	testutil.NoError(t, os.RemoveAll(filepath.Join(path...)))
}

// parseCertificates parses all certificates in the PEM data. It returns an
// error if any of them is invalid.
func parseCertificates(data []byte) ([]*x509.Certificate, error) {
	certs, skipped, err := parseRoots(data)
	if err == nil && len(skipped) > 0 {
		err = errors.New(skipped[0])
	}
	return certs, err
}

func writeFile(t testing.TB, data []byte, path ...string) {
	t.Helper()
	p := filepath.Join(path...)
	testutil.NoError(t, os.MkdirAll(filepath.Dir(p), 0o755))
	testutil.NoError(t, os.WriteFile(p, data, 0o600))
}

// hboneCommonContextJSON is the common_tls_context that a real istiod sends for
// HBONE servers and clients.
const hboneCommonContextJSON = `"common_tls_context": {
  "tls_params": {"tls_minimum_protocol_version": "TLSv1_3", "tls_maximum_protocol_version": "TLSv1_3"},
  "tls_certificate_sds_secret_configs": [{"name": "default", "sds_config": {"api_config_source": {"api_type": "GRPC",
    "transport_api_version": "V3", "grpc_services": [{"envoy_grpc": {"cluster_name": "sds-grpc"}}],
    "set_node_on_first_message_only": true}, "initial_fetch_timeout": "0s", "resource_api_version": "V3"}}],
  "combined_validation_context": {
    "default_validation_context": {"match_typed_subject_alt_names": [{"san_type": "URI", "matcher": {"prefix": "spiffe://cluster.local/"}}]},
    "validation_context_sds_secret_config": {"name": "ROOTCA", "sds_config": {"ads": {}, "resource_api_version": "V3"}}},
  "alpn_protocols": ["h2"]}`

func parseDownstreamContext(t testing.TB, text string) *tlsv3.DownstreamTlsContext {
	t.Helper()
	return testutil.FromJSON(t, &tlsv3.DownstreamTlsContext{}, text)
}

func parseUpstreamContext(t testing.TB, text string) *tlsv3.UpstreamTlsContext {
	t.Helper()
	return testutil.FromJSON(t, &tlsv3.UpstreamTlsContext{}, text)
}

// newWorkloadStore returns a store that holds a certificate for id and trusts
// ca.
func newWorkloadStore(t testing.TB, ca *testCA, id string) *SecretStore {
	t.Helper()
	s := NewStore(StoreOptions{RootDir: t.TempDir()})
	t.Cleanup(s.Close)
	chain, key := ca.issue(t, leafSpec{uris: []string{id}})
	testutil.NoError(t, s.SetWorkloadCert(chain, key))
	testutil.NoError(t, s.SetTrustAnchors(ca.pem))
	return s
}

// runHandshake performs a TLS handshake over loopback TCP and returns the
// connections and errors of both sides. The client's error includes its first
// read, because only then does a TLS 1.3 client learn that its certificate was
// rejected.
func runHandshake(t testing.TB, server, client *tls.Config) (srv, cli *tls.Conn, srvErr, cliErr error) {
	t.Helper()
	ln := testutil.Must(net.Listen("tcp", "127.0.0.1:0"))
	defer func() { _ = ln.Close() }()
	done := make(chan struct{})
	go func() {
		defer close(done)
		c, err := ln.Accept()
		if err != nil {
			srvErr = err
			return
		}
		srv = tls.Server(c, server)
		_ = srv.SetDeadline(time.Now().Add(10 * time.Second))
		if srvErr = srv.Handshake(); srvErr == nil {
			_, srvErr = srv.Write([]byte("x"))
		} else {
			_ = c.Close()
		}
	}()
	c := testutil.Must(net.Dial("tcp", ln.Addr().String()))
	cli = tls.Client(c, client)
	_ = cli.SetDeadline(time.Now().Add(10 * time.Second))
	if cliErr = cli.Handshake(); cliErr == nil {
		_, cliErr = cli.Read(make([]byte, 1))
	} else {
		_ = c.Close()
	}
	<-done
	t.Cleanup(func() {
		_ = c.Close()
		_ = srv.Close()
	})
	return srv, cli, srvErr, cliErr
}

func wantError(t testing.TB, err error, text string) {
	t.Helper()
	if text == "" {
		if err != nil {
			t.Fatalf("unexpected error: %v", err)
		}
		return
	}
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Fatalf("error is %v; want it to contain %q", err, text)
	}
}
