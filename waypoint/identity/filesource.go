package identity

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
)

// A fileSource is a [CertificateSource] that reads the certificate from mounted
// files. Another process renews the files.
type fileSource struct {
	dir               string // absolute, or relative to the working directory
	credentialsToLoad credentialSelection
	log               *slog.Logger
	outputDir         string
	rootDir           string
}

func newFileSource(c SourceConfig, dir string, p credentialSelection) *fileSource {
	return &fileSource{
		dir:               filepath.Join(c.RootDir, dir),
		credentialsToLoad: p,
		log:               c.Log,
		outputDir:         resolveOutputDir(c),
		rootDir:           c.RootDir,
	}
}

func resolveOutputDir(c SourceConfig) string {
	if c.OutputDir == "" {
		return ""
	}
	return resolvePath(c.RootDir, c.OutputDir)
}

func (f *fileSource) String() string { return "files in " + f.dir }

// Run implements [CertificateSource]. It loads the files and reloads them
// whenever they change. An intermediate state, such as a new certificate with
// the old key, does not parse as a key pair, so the previous certificate stays
// active.
func (f *fileSource) Run(ctx context.Context, store *SecretStore) error {
	watchCRL(f.rootDir, f.log, store)
	f.loadAndWatch(ctx, store)
	<-ctx.Done()
	return ctx.Err()
}

// loadAndWatch loads the files into store and keeps reloading them in the
// background until ctx is canceled.
func (f *fileSource) loadAndWatch(ctx context.Context, store *SecretStore) {
	load := func() {
		if ctx.Err() != nil {
			return
		}
		if err := f.load(store); err != nil {
			f.log.Error("failed to load the workload certificate; keeping the previous one", "dir", f.dir, "error", err)
		}
	}
	load()
	paths := []string{f.filePath(certChainFile), f.filePath(keyFile), f.filePath(rootCertFile)}
	store.watcher.watch(paths, load)
}

func (f *fileSource) filePath(name string) string { return filepath.Join(f.dir, name) }

func (f *fileSource) load(store *SecretStore) error {
	var files [3][]byte
	for i, name := range []string{certChainFile, keyFile, rootCertFile} {
		if (name == rootCertFile && !f.credentialsToLoad.includesRoots) ||
			(name != rootCertFile && !f.credentialsToLoad.includesKeyPair) {
			continue
		}
		var err error
		if files[i], err = readSecretFile(".", f.filePath(name)); err != nil {
			return err
		}
	}
	if f.credentialsToLoad.includesKeyPair {
		if err := store.SetWorkloadCert(files[0], files[1]); err != nil {
			return err
		}
	}
	if f.credentialsToLoad.includesRoots {
		if err := store.SetTrustAnchors(files[2]); err != nil {
			return err
		}
	}
	if f.outputDir == "" || f.credentialsToLoad != keyPairAndRoots {
		return nil
	}
	if err := writeCertificates(f.outputDir, files[0], files[1], files[2]); err != nil {
		return fmt.Errorf("OUTPUT_CERTS: %w", err)
	}
	return nil
}
