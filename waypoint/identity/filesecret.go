package identity

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
)

const (
	fileCertPrefix  = "file-cert:"
	fileRootPrefix  = "file-root:"
	systemRootsName = "file-root:system"
)

func isFileSecret(name string) bool {
	return strings.HasPrefix(name, fileCertPrefix) || strings.HasPrefix(name, fileRootPrefix)
}

// systemBundlePaths lists the possible locations of the operating system's CA
// bundle. Istio's agent searches the same locations.
var systemBundlePaths = []string{
	"/etc/ssl/certs/ca-certificates.crt", // Debian, Ubuntu, Alpine, distroless
	"/etc/pki/tls/certs/ca-bundle.crt",   // Fedora, RHEL
	"/etc/ssl/ca-bundle.pem",             // OpenSUSE
	"/etc/pki/tls/cacert.pem",
	"/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
	"/etc/ssl/cert.pem", // Alpine, BSD
}

// watchFileSecret loads the file-based secret of h and reloads it when its
// files change. If loading fails, the last good version is kept, or the secret
// stays not ready if there is none. The next change to the files causes another
// attempt.
func (s *SecretStore) watchFileSecret(h *secretHolder) {
	paths, err := fileSecretPaths(h.name)
	if err != nil {
		h.notReadyErr.Store(&err)
		return
	}
	for i, p := range paths {
		paths[i] = resolvePath(s.rootDir, p)
	}
	load := func() {
		if err := s.loadFileSecret(h, paths); err != nil {
			if h.current.Load() == nil {
				h.notReadyErr.Store(&err)
			}
			s.log.Warn("failed to read a secret from its files", "secret", h.name, "error", err,
				"kept", h.current.Load() != nil)
		}
	}
	load()
	s.watcher.watch(paths, load)
}

// fileSecretPaths returns the file paths in a secret name of the form
// "file-cert:<cert>~<key>" or "file-root:<ca>". For "file-root:system", it
// returns systemBundlePaths.
func fileSecretPaths(name string) ([]string, error) {
	if name == systemRootsName {
		return systemBundlePaths, nil
	}
	if ca, ok := strings.CutPrefix(name, fileRootPrefix); ok {
		if ca == "" {
			return nil, errors.New("invalid secret name: expected file-root:<ca>")
		}
		return []string{ca}, nil
	}
	cert, key, ok := strings.Cut(strings.TrimPrefix(name, fileCertPrefix), "~")
	if !ok || cert == "" || key == "" {
		return nil, errors.New("invalid secret name: expected file-cert:<certificate>~<key>")
	}
	return []string{cert, key}, nil
}

func (s *SecretStore) loadFileSecret(h *secretHolder, paths []string) error {
	if h.name == systemRootsName {
		for _, p := range paths {
			if pem, err := readSecretFile(s.rootDir, p); err == nil {
				return s.setSecret(h.name, computeSecretVersionHash(pem),
					newTrustAnchorSecret(h.name, dropUnparsableCerts(pem), nil))
			}
		}
		return fmt.Errorf("no system CA bundle found in %s; add one to the image", strings.Join(paths, ", "))
	}
	certs, err := readSecretFile(s.rootDir, paths[0])
	if err != nil {
		return err
	}
	if len(paths) == 1 {
		return s.setSecret(h.name, computeSecretVersionHash(certs), newTrustAnchorSecret(h.name, certs, nil))
	}
	key, err := readSecretFile(s.rootDir, paths[1])
	if err != nil {
		return err
	}
	return s.setSecret(h.name, computeSecretVersionHash(certs), newCertificateSecret(h.name, certs, key))
}

// dropUnparsableCerts returns the PEM bundle data without the certificates that
// crypto/x509 cannot parse. An operating system's bundle may have a malformed
// old root, and one such root must not disable all others.
func dropUnparsableCerts(data []byte) []byte {
	var out bytes.Buffer
	for _, block := range decodePEMBlocks(data, "CERTIFICATE") {
		if _, err := x509.ParseCertificate(block.Bytes); err == nil {
			out.Write(pem.EncodeToMemory(block))
		}
	}
	return out.Bytes()
}
