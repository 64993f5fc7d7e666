package testutil

import (
	"os"
	"path/filepath"
	"testing"
)

// ReadFile returns the contents of the file at path, or stops the test.
func ReadFile(t testing.TB, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	NoError(t, err)
	return string(data)
}

// WriteFile writes text to the file at path, or stops the test. It creates any
// missing directories.
func WriteFile(t testing.TB, path, text string) {
	t.Helper()
	NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	NoError(t, os.WriteFile(path, []byte(text), 0o644))
}

// Glob returns the files that match pattern. It stops the test if there are
// none, because a loop over them would check nothing.
func Glob(t testing.TB, pattern string) []string {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("Glob(%q) = %q, %v, want at least one file", pattern, files, err)
	}
	return files
}
