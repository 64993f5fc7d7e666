package bootstrap

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// parseDownwardAPIFile parses the content of a downward API file. Each line has
// the form key="value", with the value quoted as a Go string (Kubernetes prints
// it with %q). Lines without "=" are skipped.
func parseDownwardAPIFile(text string) (map[string]string, error) {
	out := map[string]string{}
	for i, line := range strings.Split(text, "\n") {
		key, quoted, ok := strings.Cut(line, "=")
		if !ok {
			continue
		}
		value, err := strconv.Unquote(quoted)
		if err != nil {
			return nil, fmt.Errorf("line %d, key %q: the value is not quoted: %s", i+1, key, quoted)
		}
		out[key] = value
	}
	return out, nil
}

// readDownwardAPIFile reads the downward API file etc/istio/pod/<name> under
// root. It returns nil, nil if the file does not exist.
func readDownwardAPIFile(root, name string) (map[string]string, error) {
	path := filepath.Join(root, "etc/istio/pod", name)
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	m, err := parseDownwardAPIFile(string(text))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return m, nil
}
