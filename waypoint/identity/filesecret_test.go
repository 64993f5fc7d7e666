package identity

import (
	"context"
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestFileSecretErrors verifies the errors reported for file-based secrets that
// cannot be loaded.
func TestFileSecretErrors(t *testing.T) {
	root := t.TempDir()
	chain, key := newTestCA(t, "web", nil).issue(t, leafSpec{})
	for name, data := range map[string][]byte{
		"cert.pem": chain, "key.pem": key, "large.pem": nil, "too-large.pem": nil, "folder/a": nil,
	} {
		writeFile(t, data, root, name)
	}
	wantError(t, os.Truncate(filepath.Join(root, "large.pem"), 4<<20), "")
	wantError(t, os.Truncate(filepath.Join(root, "too-large.pem"), 4<<20+1), "")
	s := newFilePollingStore(t, root, &testutil.Buffer{})
	for name, want := range map[string]string{
		"file-cert:cert.pem~key.pem":  "",
		"file-cert:none.pem~key.pem":  "none.pem: no such file",
		"file-cert:cert.pem~none.pem": "none.pem: no such file",
		"file-cert:cert.pem~":         "invalid secret name: expected file-cert",
		"file-cert:~key.pem":          "invalid secret name: expected file-cert",
		"file-root:":                  "invalid secret name: expected file-root",
		"file-root:none.pem":          "none.pem: no such file",
		"file-root:folder":            "folder is not a regular file",
		"file-root:large.pem":         "no PEM certificate",
		"file-root:too-large.pem":     "4194305 bytes, but the limit for a certificate file is 4194304",
	} {
		s.MarkSecretRequired(name)
		wantError(t, s.SecretError(name), want)
	}
}

// TestInvalidFileKeepsLastGoodSecret verifies that the last good version of a
// file-based secret is kept, and that the log reports whether such a version
// exists.
func TestInvalidFileKeepsLastGoodSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		s := newFilePollingStore(t, t.TempDir(), &log)
		const name = "file-root:ca.pem"
		s.MarkSecretRequired(name)
		s.MarkSecretRequired(name)
		wantLines(t, &log, "failed to read a secret…kept=false")
		writeFile(t, newTestCA(t, "web", nil).pem, s.rootDir, "ca.pem")
		advanceTime(fileResyncInterval)
		wantLines(t, &log)
		writeFile(t, []byte("rubbish"), s.rootDir, "ca.pem")
		advanceTime(fileResyncInterval)
		wantLines(t, &log, "failed to read a secret…kept=true")
		checkTrustedRootNames(t, s, name, "web")
	})
}

func TestSystemBundleSkipsUnparsableCerts(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	other := pem.EncodeToMemory(&pem.Block{Type: "TRUSTED CERTIFICATE", Bytes: ca.cert.Raw})
	got := dropUnparsableCerts(slices.Concat(other, unparsableCert(t, ca.pem), ca.pem))
	if string(got) != string(ca.pem) {
		t.Errorf("dropUnparsableCerts() =\n%s\nwant only the CA certificate", got)
	}
}

// generateWorkloadCertFiles issues a workload certificate and returns the
// contents of the three files in ./etc/certs, by file name.
func generateWorkloadCertFiles(t *testing.T, ca *testCA) map[string][]byte {
	chain, key := ca.issue(t, leafSpec{uris: []string{waypointID}})
	return map[string][]byte{certChainFile: chain, keyFile: key, rootCertFile: ca.pem}
}

func mountFiles(t *testing.T, root string, files map[string][]byte) {
	t.Helper()
	for name, data := range files {
		writeFile(t, data, root, fileMountedDir, name)
	}
}

// TestInvalidMountKeepsCredentials verifies that the previous credentials are
// kept, and the error is logged, when a mounted file becomes invalid or is
// removed.
func TestInvalidMountKeepsCredentials(t *testing.T) {
	for _, c := range []struct {
		file string
		data []byte // nil removes the file
		err  string
	}{
		{keyFile, nil, "key.pem: no such file"},
		{keyFile, []byte("rubbish"), "key input"},
		{rootCertFile, nil, "root-cert.pem: no such file"},
		{rootCertFile, []byte("rubbish"), "no PEM certificate"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log testutil.Buffer
			root := t.TempDir()
			mountFiles(t, root, generateWorkloadCertFiles(t, newTestCA(t, "mesh", nil)))
			s := runSourceUntilTestEnds(t, testutil.Must(NewSource(SourceConfig{RootDir: root, Log: log.Logger()})),
				newFilePollingStore(t, root, &log))
			synctest.Wait()
			wantLines(t, &log)
			first := workloadCertSerialNumber(s)
			removeFile(t, root, fileMountedDir, c.file)
			if c.data != nil {
				writeFile(t, c.data, root, fileMountedDir, c.file)
			}
			advanceTime(fileResyncInterval)
			wantLines(t, &log, "keeping the previous one…"+c.err)
			checkTrustedRootNames(t, s, TrustBundleSecretName, "mesh")
			if first == "" || workloadCertSerialNumber(s) != first {
				t.Errorf("%s: certificate serial = %q, want %q unchanged", c.file, workloadCertSerialNumber(s), first)
			}
		})
	}
}

// TestStoppedFileSourceDoesNotReload verifies that a file source no longer
// updates its store after Run has returned.
func TestStoppedFileSourceDoesNotReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFilePollingStore(t, t.TempDir(), &testutil.Buffer{})
		mountFiles(t, s.rootDir, generateWorkloadCertFiles(t, newTestCA(t, "first", nil)))
		ctx, cancel := context.WithTimeout(t.Context(), fileResyncInterval/2)
		defer cancel()
		wantError(t, testutil.Must(NewSource(SourceConfig{RootDir: s.rootDir})).Run(ctx, s), "deadline exceeded")
		mountFiles(t, s.rootDir, generateWorkloadCertFiles(t, newTestCA(t, "second", nil)))
		advanceTime(fileResyncInterval)
		checkTrustedRootNames(t, s, TrustBundleSecretName, "first")
	})
}

// TestOutputCertsCopiesMountedFiles verifies that OUTPUT_CERTS receives a copy
// of the mounted files only if all three are mounted. Nothing is written if
// OUTPUT_CERTS is unset.
func TestOutputCertsCopiesMountedFiles(t *testing.T) {
	files := generateWorkloadCertFiles(t, newTestCA(t, "mesh", nil))
	for name, c := range map[string]struct {
		output, obstacle string // obstacle is a file created beforehand
		parts            credentialSelection
		written          bool
		err              string
	}{
		"all three":            {output: "out", parts: keyPairAndRoots, written: true},
		"not asked for":        {parts: keyPairAndRoots},
		"the CA has the rest":  {output: "out", parts: credentialSelection{includesRoots: true}},
		"the folder is a file": {output: "out", obstacle: "out", parts: keyPairAndRoots, err: "OUTPUT_CERTS: mkdir "},
		"no room for a draft": {
			output:   "out",
			obstacle: "out/key.pem.tmp/a",
			parts:    keyPairAndRoots,
			err:      "OUTPUT_CERTS: open ",
		},
		"no room for the final": {
			output:   "out",
			obstacle: "out/key.pem/a",
			parts:    keyPairAndRoots,
			err:      "OUTPUT_CERTS: rename ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			mountFiles(t, root, files)
			if c.obstacle != "" {
				writeFile(t, nil, root, c.obstacle)
			}
			s := NewStore(StoreOptions{})
			wantError(t, newFileSource(SourceConfig{RootDir: root, OutputDir: c.output}, fileMountedDir,
				c.parts).load(s),
				c.err)
			checkTrustedRootNames(t, s, TrustBundleSecretName, "mesh")
			for name, data := range files {
				got, err := os.ReadFile(filepath.Join(root, c.output, name))
				if (err == nil) != c.written || (c.written && string(got) != string(data)) {
					t.Errorf("ReadFile(%q) = %q, %v, want a copy written = %v", name, got, err, c.written)
				}
			}
		})
	}
}

// TestOutputCertsAreNotMistakenForMountedCerts covers certificates that an
// earlier proxy process wrote to ./etc/certs because OUTPUT_CERTS names that
// directory. They must not be mistaken for mounted certificates, which the
// proxy never renews. That applies to every spelling of the path.
func TestOutputCertsAreNotMistakenForMountedCerts(t *testing.T) {
	root := t.TempDir()
	t.Chdir(root)
	mountFiles(t, root, generateWorkloadCertFiles(t, newTestCA(t, "mesh", nil)))
	const ca, files = "CA localhost:15012 for spiffe://a/ns/b/sa/c", "files in etc/certs"
	for output, want := range map[string]string{
		"./etc/certs": ca, filepath.Join(root, "etc/certs"): ca, root + "/etc/certs/": ca, "etc": files,
		"out": files, "": files,
	} {
		source := testutil.Must(NewSource(SourceConfig{
			OutputDir: output,
			CSR:       CSRConfig{Address: "localhost:15012", TrustDomain: "a", Namespace: "b", ServiceAccount: "c"},
		}))
		if got := source.String(); got != want {
			t.Errorf("OUTPUT_CERTS=%s: %s, want %s", output, got, want)
		}
	}
}

// TestCRLSurvivesInvalidOrMissingFile verifies that the mesh's revocation list
// applies from startup, and stays in effect if its file becomes invalid or is
// removed.
func TestCRLSurvivesInvalidOrMissingFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		ca, s := newTestCA(t, "mesh", nil), newFilePollingStore(t, t.TempDir(), &log)
		wantError(t, s.SetTrustAnchors(ca.pem), "")
		list := ca.issueCRL(t)
		wantActive := func(when string) {
			t.Helper()
			got := findSecretStatus(s, TrustBundleSecretName).Secret.GetValidationContext().GetCrl().GetInlineBytes()
			if string(got) != string(list) {
				t.Errorf("CRL %s = %q, want the last valid one", when, got)
			}
		}
		writeFile(t, list, s.rootDir, istiodCRLFile)
		watchCRL(s.rootDir, log.Logger(), s)
		wantActive("at the start")
		wantLines(t, &log)
		writeFile(t, []byte("rubbish"), s.rootDir, istiodCRLFile)
		advanceTime(fileResyncInterval)
		wantActive("after rubbish")
		wantLines(t, &log, "failed to apply the certificate revocation list…no PEM revocation list")
		removeFile(t, s.rootDir, istiodCRLFile)
		advanceTime(fileResyncInterval)
		wantActive("without the file")
		wantLines(t, &log)
	})
}
