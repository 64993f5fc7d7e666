package identity

import (
	"bytes"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// unparsableCert returns the PEM certificate root with a version number that
// does not exist.
func unparsableCert(t *testing.T, root []byte) []byte {
	t.Helper()
	block, _ := pem.Decode(root)
	der := bytes.Clone(block.Bytes)
	version3 := []byte{0xa0, 3, 2, 1, 2}
	i := bytes.Index(der, version3)
	if i < 0 {
		t.Fatal("no version in the certificate")
	}
	der[i+len(version3)-1] = 9
	return encodeCertPEM(der)
}

// TestUnparsableRootIsSkipped verifies that an unparsable root in the CA's
// bundle is skipped and logged, and that the other roots are still trusted.
func TestUnparsableRootIsSkipped(t *testing.T) {
	t.Parallel()
	ca, cfg := startCA(t)
	odd := unparsableCert(t, newTestCA(t, "odd", nil).pem)
	ca.withLock(func() { ca.extraRoots = odd })
	var log testutil.Buffer
	cfg.Log = log.Logger()
	store := runSourceWithStore(t, cfg, NewStore(StoreOptions{RootDir: cfg.RootDir, Log: cfg.Log}))
	testutil.WaitFor(t, "a certificate", func() bool {
		return store.Ready(WorkloadSecret) && store.Ready(TrustBundleSecretName)
	})
	for _, s := range store.Secrets() {
		if s.Name == TrustBundleSecretName && len(s.TrustedRoots) != 1 {
			t.Errorf("%d roots, want the one that can be read", len(s.TrustedRoots))
		}
	}
	text := log.String()
	if !strings.Contains(text, "skipping an invalid root") || !strings.Contains(text, "invalid version") {
		t.Errorf("the log does not name the skipped root:\n%s", text)
	}
	if err := store.SetTrustAnchors(odd); err == nil {
		t.Error("SetTrustAnchors() without a parsable root succeeded, want an error")
	}
}

// TestMountedCertificatesAreAlwaysUsed verifies that files mounted in
// ./etc/certs are used regardless of FILE_MOUNTED_CERTS, and that the CA
// provides the remaining credentials.
func TestMountedCertificatesAreAlwaysUsed(t *testing.T) {
	t.Parallel()
	other := newTestCA(t, "other", nil)
	chain, key := other.issue(t, leafSpec{uris: []string{waypointID}})
	for name, c := range map[string]struct {
		files  map[string][]byte
		output string
		own    bool // the mounted certificate is expected
		root   string
	}{
		"all": {
			map[string][]byte{certChainFile: chain, keyFile: key, rootCertFile: other.pem}, "", true, "other",
		},
		"root only":        {map[string][]byte{rootCertFile: other.pem}, "", false, "other"},
		"certificate only": {map[string][]byte{certChainFile: chain, keyFile: key}, "", true, "mesh"},
		"a key alone":      {map[string][]byte{keyFile: key}, "", false, "mesh"},
		"empty files": {
			map[string][]byte{certChainFile: {}, keyFile: {}, rootCertFile: {}}, "", false, "mesh",
		},
		"written by ourselves": {
			map[string][]byte{certChainFile: chain, keyFile: key, rootCertFile: other.pem},
			fileMountedDir, false, "mesh",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ca, cfg := startCA(t)
			cfg.OutputDir = c.output
			for f, data := range c.files {
				writeFile(t, data, cfg.RootDir, fileMountedDir, f)
			}
			store := runSource(t, cfg)
			testutil.WaitFor(t, "a certificate", func() bool {
				return store.Ready(WorkloadSecret) && store.Ready(TrustBundleSecretName)
			})
			for _, s := range store.Secrets() {
				switch s.Name {
				case WorkloadSecret:
					if got := s.Chain[0].Issuer.CommonName == "other"; got != c.own {
						t.Errorf("the certificate is the mounted one: %v, want %v", got, c.own)
					}
				case TrustBundleSecretName:
					if got := s.TrustedRoots[0].Subject.CommonName; got != c.root {
						t.Errorf("root %q, want %q", got, c.root)
					}
				}
			}
			if all := name == "all"; all != (ca.requestCount() == 0) {
				t.Errorf("the CA received %d requests, want none only if all files are mounted", ca.requestCount())
			}
		})
	}
}

// TestMountedRootIsNotUsedForCA verifies that a root in ./etc/certs is not used
// to verify the signing CA, because it belongs to a different CA.
func TestMountedRootIsNotUsedForCA(t *testing.T) {
	t.Parallel()
	_, cfg := startCA(t)
	writeFile(t, newTestCA(t, "other", nil).pem, cfg.RootDir, fileMountedDir, rootCertFile)
	store := runSource(t, cfg)
	testutil.WaitFor(t, "a certificate", func() bool { return store.Ready(WorkloadSecret) })
}

// TestOptionalTokenIsOmitted verifies that, with JWT_POLICY=none and no token
// file, the request is sent without a token. Such a CA authenticates its
// clients by other means.
func TestOptionalTokenIsOmitted(t *testing.T) {
	t.Parallel()
	ca, cfg := startCA(t)
	testutil.NoError(t, os.Remove(filepath.Join(cfg.RootDir, defaultTokenFile)))
	ca.withLock(func() { ca.expectedToken = "" })
	cfg.CSR.TokenOptional = true
	store := runSource(t, cfg)
	testutil.WaitFor(t, "a certificate", func() bool { return store.Ready(WorkloadSecret) })
}
