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
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/testpki"
)

// Ready tells whether a secret can be used in a handshake.
func (s *Store) Ready(name string) bool { return s.SecretError(name) == nil }

// testCA is a certificate authority with a key of its own.
type testCA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pem  []byte
}

var serialCounter atomic.Int64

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

// leaf describes a certificate to issue.
type leafSpec struct {
	uris, dns []string
	ips       []net.IP
	rawSAN    []byte // the whole subjectAltName, in place of these
	notBefore time.Time
	notAfter  time.Time
	usages    []x509.ExtKeyUsage // default: server and client, as istiod's
	key       any                // public key; default: a new one
}

func (ca *testCA) issue(t testing.TB, l leafSpec) (chain, key []byte) {
	t.Helper()
	template := testpki.WorkloadTemplate(l.uris...)
	template.DNSNames, template.IPAddresses = l.dns, l.ips
	template.NotBefore = cmp.Or(l.notBefore, time.Now().Add(-2*time.Minute))
	template.NotAfter = cmp.Or(l.notAfter, time.Now().Add(time.Hour))
	if l.usages != nil {
		template.ExtKeyUsage = l.usages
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
	tmpl := &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now().Add(-time.Minute), NextUpdate: time.Now().Add(time.Hour),
	}
	for _, s := range revoked {
		tmpl.RevokedCertificateEntries = append(tmpl.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: s, RevocationTime: time.Now().Add(-time.Minute)})
	}
	der := testutil.Must(x509.CreateRevocationList(rand.Reader, tmpl, ca.cert, ca.key))
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// lines is a log that can be read while it is written.
type logBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func (l *logBuffer) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

// want checks what was logged since the last call: one line for each text, which has all the parts between its "…".
func (l *logBuffer) wantLines(t testing.TB, texts ...string) {
	t.Helper()
	l.mu.Lock()
	all := l.b.String()
	l.b.Reset()
	l.mu.Unlock()
	got := slices.Collect(strings.Lines(all))
	has := func(line, text string) bool {
		return !slices.ContainsFunc(strings.Split(text, "…"), func(part string) bool {
			return !strings.Contains(line, part)
		})
	}
	if !slices.EqualFunc(got, texts, has) {
		t.Errorf("the log has\n%swant %q", all, texts)
	}
}

// pollingStore is a store for simulated time: it has no inotify, and reads its files again every resyncInterval.
func newPollingStore(t testing.TB, root string, log *logBuffer) *Store {
	s := NewStore(StoreOptions{Root: root, Log: log.logger()})
	s.watcher.started = true
	go s.watcher.run(nil)
	t.Cleanup(s.Close)
	return s
}

// pass lets simulated time go by, and all that is due happen.
func advanceTime(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// statusOf is what a store lists for a name; it is empty if the name is not listed.
func listedStatus(s *Store, name string) SecretStatus {
	for _, st := range s.Secrets() {
		if st.Name == name {
			return st
		}
	}
	return SecretStatus{}
}

// wantRoots checks the names of the CAs that a secret trusts.
func wantRoots(t testing.TB, s *Store, name string, want ...string) {
	t.Helper()
	var got []string
	for _, c := range listedStatus(s, name).Anchors {
		got = append(got, c.Subject.CommonName)
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s trusts %q, want %q", name, got, want)
	}
}

// certificate issues one, and returns it as a peer's chain.
func (ca *testCA) issueChain(t testing.TB, l leafSpec) []*x509.Certificate {
	t.Helper()
	chain, _ := ca.issue(t, l)
	return testutil.Must(parseCertificates(chain))
}

func removeFile(t testing.TB, path ...string) {
	t.Helper()
	if err := os.RemoveAll(filepath.Join(path...)); err != nil {
		t.Fatal(err)
	}
}

// parseCertificates reads certificates, all of them.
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
	if err := os.MkdirAll(filepath.Dir(p), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(p, data, 0o600); err != nil {
		t.Fatal(err)
	}
}

// hboneServer and hboneClient are the contexts that a real istiod sends for HBONE.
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
	m := &tlsv3.DownstreamTlsContext{}
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

func parseUpstreamContext(t testing.TB, text string) *tlsv3.UpstreamTlsContext {
	t.Helper()
	m := &tlsv3.UpstreamTlsContext{}
	if err := protojson.Unmarshal([]byte(text), m); err != nil {
		t.Fatal(err)
	}
	return m
}

// newWorkload returns a store that holds a certificate for id and trusts ca.
func newWorkloadStore(t testing.TB, ca *testCA, id string) *Store {
	t.Helper()
	s := NewStore(StoreOptions{Root: t.TempDir()})
	t.Cleanup(s.Close)
	chain, key := ca.issue(t, leafSpec{uris: []string{id}})
	if err := s.SetWorkloadCertificate(chain, key); err != nil {
		t.Fatal(err)
	}
	if err := s.SetAnchors(ca.pem); err != nil {
		t.Fatal(err)
	}
	return s
}

// handshake runs one over loopback TCP and returns both sides' errors. The client's error counts the
// first read too: in TLS 1.3 a client learns only then that its certificate was refused.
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
	t.Cleanup(func() { _ = c.Close(); _ = srv.Close() })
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
