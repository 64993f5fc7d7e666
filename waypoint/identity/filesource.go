package identity

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
)

// fileSource takes the certificate from mounted files that something else renews.
type fileSource struct {
	dir       string // absolute or relative to the process
	parts     parts
	log       *slog.Logger
	outputDir string
	root      string
}

func newFileSource(c SourceConfig, dir string, p parts) *fileSource {
	return &fileSource{dir: filepath.Join(c.Root, dir), parts: p, log: c.Log, outputDir: outputDir(c), root: c.Root}
}

func outputDir(c SourceConfig) string {
	if c.OutputDir == "" {
		return ""
	}
	return underRoot(c.Root, c.OutputDir)
}

func (f *fileSource) String() string { return "files in " + f.dir }

// Run loads the files and again whenever they change. A state in between, such as a new certificate with
// the old key, does not parse as a pair and leaves the former one in force.
func (f *fileSource) Run(ctx context.Context, store *Store) error {
	watchCRL(f.root, f.log, store)
	f.begin(ctx, store)
	<-ctx.Done()
	return ctx.Err()
}

// begin loads the files and watches them until ctx ends.
func (f *fileSource) begin(ctx context.Context, store *Store) {
	load := func() {
		if ctx.Err() != nil {
			return
		}
		if err := f.load(store); err != nil {
			f.log.Error("failed to load the workload certificate; keeping the previous one", "dir", f.dir, "error", err)
		}
	}
	load()
	paths := []string{f.path(certChainFile), f.path(keyFile), f.path(rootCertFile)}
	store.files.watch(paths, load)
}

func (f *fileSource) path(name string) string { return filepath.Join(f.dir, name) }

func (f *fileSource) load(store *Store) error {
	var files [3][]byte
	for i, name := range []string{certChainFile, keyFile, rootCertFile} {
		if name == rootCertFile && !f.parts.roots || name != rootCertFile && !f.parts.pair {
			continue
		}
		var err error
		if files[i], err = readFile(".", f.path(name)); err != nil {
			return err
		}
	}
	if f.parts.pair {
		if err := store.SetWorkload(files[0], files[1]); err != nil {
			return err
		}
	}
	if f.parts.roots {
		if err := store.SetAnchors(files[2]); err != nil {
			return err
		}
	}
	if f.outputDir == "" || f.parts != allFiles {
		return nil
	}
	if err := writeCertificates(f.outputDir, files[0], files[1], files[2]); err != nil {
		return fmt.Errorf("OUTPUT_CERTS: %w", err)
	}
	return nil
}
