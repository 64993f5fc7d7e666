package identity

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// maxSecretFileSize limits the size of a secret that is read from disk, so that
// a wrong path cannot exhaust memory. The largest real secret, an operating
// system's CA bundle, is about 250 KiB.
const maxSecretFileSize = 4 << 20

// readSecretFile returns the contents of the regular file at path. A relative
// path is resolved against root. It returns an error if the file is larger than
// maxSecretFileSize.
func readSecretFile(root, path string) ([]byte, error) {
	path = resolvePath(root, path)
	st, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if !st.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a regular file", path)
	}
	if st.Size() > maxSecretFileSize {
		return nil, fmt.Errorf("%s is too large: %d bytes, but the limit for a certificate file is %d", path, st.Size(),
			maxSecretFileSize)
	}
	return os.ReadFile(path)
}

func resolvePath(root, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(root, path)
}

// readDataSource returns the bytes that the Envoy DataSource ds refers to, or
// nil if ds is unset. Relative file names are resolved against root.
func readDataSource(root string, ds *corev3.DataSource) ([]byte, error) {
	switch s := ds.GetSpecifier().(type) {
	case nil:
		return nil, nil
	case *corev3.DataSource_InlineBytes:
		return s.InlineBytes, nil
	case *corev3.DataSource_InlineString:
		return []byte(s.InlineString), nil
	case *corev3.DataSource_Filename:
		return readSecretFile(root, s.Filename)
	case *corev3.DataSource_EnvironmentVariable:
		v, ok := os.LookupEnv(s.EnvironmentVariable)
		if !ok {
			return nil, fmt.Errorf("environment variable %s is not set", s.EnvironmentVariable)
		}
		return []byte(v), nil
	}
	return nil, errors.New("unknown data source type")
}

func inlineDataSource(b []byte) *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineBytes{InlineBytes: b}}
}
