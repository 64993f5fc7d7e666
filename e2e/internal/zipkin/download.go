package zipkin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
)

// Version is the Zipkin version that is used. It was the latest release when it
// was pinned, and it requires Java 17.
const Version = "3.6.1"

// jarChecksum is the pinned SHA-256 checksum of the jar. Maven verifies a file
// only against the repository's checksum. Pinning detects a change in the
// repository.
const jarChecksum = "981b1de6139b4f8f787a909c308028732f9713ae5284353d2a5aa404d1094775"

const jarName = "zipkin-server-" + Version + "-slim.jar"

// FindOrDownloadServerJar returns the path of the Zipkin server's jar. The
// first call downloads it (84 MB) with Maven into the user's cache directory.
func FindOrDownloadServerJar(ctx context.Context) (string, error) {
	for _, program := range []string{"mvn", "java"} {
		if _, err := exec.LookPath(program); err != nil {
			return "", fmt.Errorf("a Zipkin server requires Java 17 and Maven; run make install-deps: %w", err)
		}
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "gowaypoint", "zipkin-"+Version)
	path := filepath.Join(dir, jarName)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return path, err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	tmp, err := os.MkdirTemp(dir, "download-")
	if err != nil {
		return "", err
	}
	defer func() { _ = os.RemoveAll(tmp) }()
	artifact := "io.zipkin:zipkin-server:" + Version + ":jar:slim"
	out, err := exec.CommandContext(ctx, "mvn", "-B", "-q", "dependency:copy", "-Dartifact="+artifact,
		"-DoutputDirectory="+tmp,
		"-Dmaven.repo.local="+filepath.Join(tmp, "repository")).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("downloading %s with Maven: %w\n%s", artifact, err, out)
	}
	if err := verifyChecksum(filepath.Join(tmp, jarName)); err != nil {
		return "", err
	}
	return path, os.Rename(filepath.Join(tmp, jarName), path)
}

func verifyChecksum(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return err
	}
	if got := hex.EncodeToString(h.Sum(nil)); got != jarChecksum {
		return fmt.Errorf("%s has SHA-256 %s, want %s: it is not the jar that was pinned", jarName, got, jarChecksum)
	}
	return nil
}
