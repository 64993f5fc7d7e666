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

// Why a secret of files is not ready.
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
	s := newPollingStore(t, root, &logBuffer{})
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
		s.Require(name)
		wantError(t, s.SecretError(name), want)
	}
}

// The last good version of a file stays, and the log says whether there is one.
func TestInvalidFileKeepsLastGoodSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logBuffer
		s := newPollingStore(t, t.TempDir(), &log)
		const name = "file-root:ca.pem"
		s.Require(name)
		s.Require(name)
		log.wantLines(t, "failed to read a secret…kept=false")
		writeFile(t, newTestCA(t, "web", nil).pem, s.rootDir, "ca.pem")
		advanceTime(resyncInterval)
		log.wantLines(t)
		writeFile(t, []byte("rubbish"), s.rootDir, "ca.pem")
		advanceTime(resyncInterval)
		log.wantLines(t, "failed to read a secret…kept=true")
		wantRoots(t, s, name, "web")
	})
}

// Of an operating system's bundle only the certificates that can be read are kept.
func TestSystemBundleSkipsUnparsableCerts(t *testing.T) {
	ca := newTestCA(t, "web", nil)
	other := pem.EncodeToMemory(&pem.Block{Type: "TRUSTED CERTIFICATE", Bytes: ca.cert.Raw})
	if got := dropUnparsableCerts(slices.Concat(other, withNegativeSerial(t, ca.pem),
		ca.pem)); string(got) != string(ca.pem) {
		t.Errorf("kept:\n%s", got)
	}
}

// mountedFiles issues what is mounted in ./etc/certs.
func issueCredentialFiles(t *testing.T, ca *testCA) map[string][]byte {
	chain, key := ca.issue(t, leafSpec{uris: []string{waypointID}})
	return map[string][]byte{certChainFile: chain, keyFile: key, rootCertFile: ca.pem}
}

func mountFiles(t *testing.T, root string, files map[string][]byte) {
	t.Helper()
	for name, data := range files {
		writeFile(t, data, root, fileMountedDir, name)
	}
}

// When a mounted file cannot be used, what it held before stays, and the log says why.
func TestInvalidMountKeepsCredentials(t *testing.T) {
	for _, c := range []struct {
		file string
		data []byte // nil: the file is gone
		err  string
	}{
		{keyFile, nil, "key.pem: no such file"},
		{keyFile, []byte("rubbish"), "key input"},
		{rootCertFile, nil, "root-cert.pem: no such file"},
		{rootCertFile, []byte("rubbish"), "no PEM certificate"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log logBuffer
			root := t.TempDir()
			mountFiles(t, root, issueCredentialFiles(t, newTestCA(t, "mesh", nil)))
			s := runUntilCleanup(t, testutil.Must(NewSource(SourceConfig{Root: root, Log: log.logger()})),
				newPollingStore(t, root, &log))
			synctest.Wait()
			log.wantLines(t)
			first := workloadSerial(s)
			removeFile(t, root, fileMountedDir, c.file)
			if c.data != nil {
				writeFile(t, c.data, root, fileMountedDir, c.file)
			}
			advanceTime(resyncInterval)
			log.wantLines(t, "keeping the previous one…"+c.err)
			wantRoots(t, s, TrustBundle, "mesh")
			if first == "" || workloadSerial(s) != first {
				t.Errorf("%s: the certificate was %q and is %q", c.file, first, workloadSerial(s))
			}
		})
	}
}

// A source that has ended changes nothing in a store that lives on.
func TestStoppedFileSourceDoesNotReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newPollingStore(t, t.TempDir(), &logBuffer{})
		mountFiles(t, s.rootDir, issueCredentialFiles(t, newTestCA(t, "first", nil)))
		ctx, cancel := context.WithTimeout(t.Context(), resyncInterval/2)
		defer cancel()
		wantError(t, testutil.Must(NewSource(SourceConfig{Root: s.rootDir})).Run(ctx, s), "deadline exceeded")
		mountFiles(t, s.rootDir, issueCredentialFiles(t, newTestCA(t, "second", nil)))
		advanceTime(resyncInterval)
		wantRoots(t, s, TrustBundle, "first")
	})
}

// OUTPUT_CERTS gets a copy of mounted files if all three are, and nothing is written without it.
func TestOutputCertsCopiesMountedFiles(t *testing.T) {
	files := issueCredentialFiles(t, newTestCA(t, "mesh", nil))
	for name, c := range map[string]struct {
		output, obstacle string // the obstacle is a file that is there before
		parts            credentialParts
		written          bool
		err              string
	}{
		"all three":            {output: "out", parts: allCredentials, written: true},
		"not asked for":        {parts: allCredentials},
		"the CA has the rest":  {output: "out", parts: credentialParts{roots: true}},
		"the folder is a file": {output: "out", obstacle: "out", parts: allCredentials, err: "OUTPUT_CERTS: mkdir "},
		"no room for a draft": {
			output: "out", obstacle: "out/key.pem.tmp/a", parts: allCredentials, err: "OUTPUT_CERTS: open ",
		},
		"no room for the final": {
			output: "out", obstacle: "out/key.pem/a", parts: allCredentials, err: "OUTPUT_CERTS: rename ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			mountFiles(t, root, files)
			if c.obstacle != "" {
				writeFile(t, nil, root, c.obstacle)
			}
			s := NewStore(StoreOptions{})
			wantError(t, newFileSource(SourceConfig{Root: root, OutputDir: c.output}, fileMountedDir, c.parts).load(s),
				c.err)
			wantRoots(t, s, TrustBundle, "mesh")
			for name, data := range files {
				got, err := os.ReadFile(filepath.Join(root, c.output, name))
				if (err == nil) != c.written || c.written && string(got) != string(data) {
					t.Errorf("%s: %q, %v", name, got, err)
				}
			}
		})
	}
}

// What an earlier process has written to ./etc/certs is not mounted, however OUTPUT_CERTS spells that folder: nobody would renew it.
func TestOutputCertsAreNotTreatedAsMounted(t *testing.T) {
	root := t.TempDir()
	t.Chdir(root)
	mountFiles(t, root, issueCredentialFiles(t, newTestCA(t, "mesh", nil)))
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

// The mesh's revocation list is in force from the start. Neither rubbish nor its going un-revokes anybody.
func TestCRLSurvivesInvalidOrMissingFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logBuffer
		ca, s := newTestCA(t, "mesh", nil), newPollingStore(t, t.TempDir(), &log)
		wantError(t, s.SetAnchors(ca.pem), "")
		list := ca.issueCRL(t)
		wantActive := func(when string) {
			t.Helper()
			if got := listedStatus(s,
				TrustBundle).Secret.GetValidationContext().GetCrl().GetInlineBytes(); string(got) != string(list) {
				t.Errorf("%s the list is %q", when, got)
			}
		}
		writeFile(t, list, s.rootDir, istiodCRLFile)
		watchCRL(s.rootDir, log.logger(), s)
		wantActive("at the start")
		log.wantLines(t)
		writeFile(t, []byte("rubbish"), s.rootDir, istiodCRLFile)
		advanceTime(resyncInterval)
		wantActive("after rubbish")
		log.wantLines(t, "failed to apply the certificate revocation list…no PEM revocation list")
		removeFile(t, s.rootDir, istiodCRLFile)
		advanceTime(resyncInterval)
		wantActive("without the file")
		log.wantLines(t)
	})
}
