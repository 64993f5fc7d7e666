package identity

import (
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestStoreAppliesXDSSecretUpdates(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	s := NewStore(StoreOptions{})
	var changes atomic.Int64
	cancel := s.Subscribe(func(name string) {
		if name != "kubernetes://ns/cred" {
			t.Errorf("changed secret = %q, want kubernetes://ns/cred", name)
		}
		changes.Add(1)
	})
	defer cancel()
	s.MarkSecretRequired("kubernetes://ns/cred")
	s.MarkSecretRequired("invalid://backend")
	if s.Ready("kubernetes://ns/cred") {
		t.Error(`before the update: Ready("kubernetes://ns/cred") = true, want false`)
	}
	if s.Ready("invalid://backend") {
		t.Error(`before the update: Ready("invalid://backend") = true, want false`)
	}
	if s.Ready("never-heard-of") {
		t.Error(`before the update: Ready("never-heard-of") = true, want false`)
	}
	chain, key := ca.issue(t, leafSpec{dns: []string{"a"}})
	sec := newCertificateSecret("kubernetes://ns/cred", chain, key)
	for range 2 { // istiod resends unchanged secrets
		wantError(t, s.SetXDSSecret("kubernetes://ns/cred", "v1", sec), "")
		if changes.Load() != 1 {
			t.Errorf("got %d notifications for one change, want 1", changes.Load())
		}
	}
	if !s.Ready("kubernetes://ns/cred") {
		t.Error("Ready() after the update = false, want true")
	}

	bad := newCertificateSecret("kubernetes://ns/cred", chain, []byte("no key"))
	wantError(t, s.SetXDSSecret("kubernetes://ns/cred", "v2", bad), `secret "kubernetes://ns/cred": tls_certificate`)
	if !s.Ready("kubernetes://ns/cred") {
		t.Error("a rejected update removed the good version, want it kept")
	}
	wantError(t, s.SetXDSSecret(TrustBundleSecretName, "v1", newTrustAnchorSecret(TrustBundleSecretName, ca.pem, nil)),
		"reserved for a local secret")
	wantError(t, s.SetXDSSecret("x", "v1", &tlsv3.Secret{
		Type: &tlsv3.Secret_GenericSecret{GenericSecret: &tlsv3.GenericSecret{}},
	}), "generic_secret")

	text := protojson.Format(s.Secrets()[1].Secret)
	if strings.Contains(text, "PRIVATE KEY") || !strings.Contains(text, "W3JlZGFjdGVkXQ==") {
		t.Errorf("dump = %s, want the private key redacted", text)
	}
	var rows []string
	for _, st := range s.Secrets() {
		rows = append(rows, st.Name+" "+st.Version)
	}
	if got := strings.Join(rows, ", "); got != "invalid://backend uninitialized, kubernetes://ns/cred v1" {
		t.Errorf("secrets = %q, want invalid://backend uninitialized and kubernetes://ns/cred at v1", got)
	}
	wantError(t, s.SecretError("invalid://backend"), "could not resolve the secret reference")

	// A secret that istiod removes stays in use while the configuration refers
	// to it.
	s.MarkXDSSecretRemoved("kubernetes://ns/cred")
	s.RetainXDSSecrets([]string{"kubernetes://ns/cred"})
	wantError(t, s.SecretError("kubernetes://ns/cred"), "")
	s.RetainXDSSecrets(nil)
	wantError(t, s.SecretError("kubernetes://ns/cred"), "removed by the control plane")
	if changes.Load() != 2 {
		t.Errorf("got %v change notifications after the removal, want 2", changes.Load())
	}
	wantError(t, s.SetXDSSecret("kubernetes://ns/cred", "v1", sec), "")
	wantError(t, s.SecretError("kubernetes://ns/cred"), "")
}

func TestPrivateKeyIsNotKeptInDump(t *testing.T) {
	s := newWorkloadStore(t, newTestCA(t, "mesh", nil), waypointID)
	for _, st := range s.Secrets() {
		raw := st.Secret.String()
		if strings.Contains(raw, "PRIVATE") {
			t.Errorf("dump of %s = %s, want no private key", st.Name, raw)
		}
	}
}

func TestTrustBundleIncludesExtraAnchors(t *testing.T) {
	a, b := newTestCA(t, "a", nil), newTestCA(t, "b", nil)
	s := NewStore(StoreOptions{})
	if s.SetExtraTrustAnchors([]string{"rubbish"}) == nil || s.SetCRL([]byte("rubbish")) == nil {
		t.Error("invalid extra anchors or an invalid CRL were accepted, want an error before the issuer's roots arrive")
	}
	wantError(t, s.SetExtraTrustAnchors([]string{string(b.pem)}), "")
	if s.Ready(TrustBundleSecretName) {
		t.Error("the trust bundle is ready with only extra anchors, want not ready")
	}
	wantError(t, s.SetTrustAnchors(a.pem), "")
	if n := len(s.Secrets()[0].TrustedRoots); n != 2 {
		t.Errorf("got %d trust anchors, want 2", n)
	}
	wantError(t, s.SetExtraTrustAnchors([]string{"rubbish"}), "caCertificatesPem[0]: no PEM certificate")
	if err := s.SetExtraTrustAnchors([]string{
		"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
	}); err == nil {
		t.Error("SetExtraTrustAnchors() with an invalid root succeeded, want an error")
	}
	wantError(t, s.SetExtraTrustAnchors(nil), "")
	if n := len(s.Secrets()[0].TrustedRoots); n != 1 {
		t.Errorf("got %d trust anchors, want 1", n)
	}
	if err := s.SetTrustAnchors([]byte("rubbish")); err == nil || !s.Ready(TrustBundleSecretName) {
		t.Errorf("SetTrustAnchors() with invalid PEM = %v, want an error and the bundle kept", err)
	}
}

func TestFileSecretsReload(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	dir := t.TempDir()
	s := NewStore(StoreOptions{RootDir: dir, FileReloadDebounce: 20 * time.Millisecond})
	defer s.Close()
	testutil.NoError(t, os.MkdirAll(filepath.Join(dir, "tls"), 0o755))
	const name = "file-cert:tls/cert.pem~tls/key.pem"
	s.MarkSecretRequired(name)
	wantError(t, s.SecretError(name), "no such file")
	chain, key := ca.issue(t, leafSpec{dns: []string{"a"}})
	writeFile(t, chain, dir, "tls/cert.pem")
	writeFile(t, key, dir, "tls/key.pem")
	testutil.WaitFor(t, "files appear", func() bool { return s.Ready(name) })
	first := s.Secrets()[0].Version

	// A new certificate with the old key is an intermediate state and must not
	// be served.
	chain2, key2 := ca.issue(t, leafSpec{dns: []string{"b"}})
	writeFile(t, chain2, dir, "tls/cert.pem")
	time.Sleep(100 * time.Millisecond)
	if s.Secrets()[0].Version != first {
		t.Error("a partial update changed the version, want it ignored")
	}
	writeFile(t, key2, dir, "tls/key.pem")
	testutil.WaitFor(t, "files change", func() bool { return s.Secrets()[0].Version != first })

	s.MarkSecretRequired("file-root:tls/ca.pem")
	writeFile(t, ca.pem, dir, "tls/ca.pem")
	testutil.WaitFor(t, "root appears", func() bool { return s.Ready("file-root:tls/ca.pem") })
	s.MarkSecretRequired("file-cert:only")
	wantError(t, s.SecretError("file-cert:only"), "invalid secret name: expected file-cert")
}

func TestSystemRootsLoadIfBundleExists(t *testing.T) {
	var present bool
	for _, p := range systemBundlePaths {
		if _, err := os.Stat(p); err == nil {
			present = true
		}
	}
	s := NewStore(StoreOptions{})
	defer s.Close()
	s.MarkSecretRequired(systemRootsName)
	if s.Ready(systemRootsName) != present {
		t.Errorf("Ready() = %v, want %v (error: %v)", s.Ready(systemRootsName), present, s.SecretError(systemRootsName))
	}
}

// TestFileSourceFollowsSymlinkSwap verifies that mounted certificates are
// reloaded when they are replaced by swapping a symbolic link, as the kubelet
// does.
func TestFileSourceFollowsSymlinkSwap(t *testing.T) {
	ca := newTestCA(t, "mesh", nil)
	dir := t.TempDir()
	mount := filepath.Join(dir, credentialDir)
	fill := func(version string) {
		chain, key := ca.issue(t, leafSpec{uris: []string{waypointID}})
		writeFile(t, chain, mount, version, certChainFile)
		writeFile(t, key, mount, version, keyFile)
		writeFile(t, ca.pem, mount, version, rootCertFile)
		tmp := filepath.Join(mount, "..data_tmp")
		testutil.NoError(t, os.Symlink(version, tmp))
		testutil.NoError(t, os.Rename(tmp, filepath.Join(mount, "..data")))
	}
	fill("..v1")
	for _, f := range []string{certChainFile, keyFile, rootCertFile} {
		testutil.NoError(t, os.Symlink(filepath.Join("..data", f), filepath.Join(mount, f)))
	}
	store := runSource(t, SourceConfig{RootDir: dir})
	testutil.WaitFor(t, "mounted certificate", func() bool {
		return store.Ready(WorkloadSecret) && store.Ready(TrustBundleSecretName)
	})
	first := workloadCertSerialNumber(store)
	fill("..v2")
	testutil.WaitFor(t, "replaced certificate", func() bool { return workloadCertSerialNumber(store) != first })
}

// TestClosedStoreKeepsSecrets verifies that a closed store stops watching files
// but keeps its secrets.
func TestClosedStoreKeepsSecrets(t *testing.T) {
	s := newWorkloadStore(t, newTestCA(t, "mesh", nil), waypointID)
	writeFile(t, []byte("none"), s.rootDir, "ca.pem")
	s.MarkSecretRequired("file-root:ca.pem")
	s.Close()
	s.Close() // closing twice is allowed
	<-s.watcher.done
	if !s.Ready(WorkloadSecret) {
		t.Error("Ready() after Close = false, want the secrets kept")
	}
}
