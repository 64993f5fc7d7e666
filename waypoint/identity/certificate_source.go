package identity

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// A CertificateSource obtains the workload certificate and the trust bundle and
// keeps them up to date in a [SecretStore].
type CertificateSource interface {
	// Run adds the credentials to store and renews them until ctx is canceled.
	// It then returns the context's error. If a renewal fails, the old
	// certificate stays in the store and Run retries.
	Run(ctx context.Context, store *SecretStore) error
	// String describes the origin of the certificate, for the startup log.
	String() string
}

// These are the paths and special values that Istio's agent uses. The paths are
// relative to the root directory.
const (
	credentialDir      = "var/run/secrets/workload-spiffe-credentials"
	fileMountedDir     = "etc/certs"
	sdsSocketDir       = "var/run/secrets/workload-spiffe-uds"
	defaultSDSSocket   = "socket"
	istiodRootFile     = "var/run/secrets/istio/root-cert.pem"
	istiodCRLFile      = "var/run/secrets/istio/crl/ca-crl.pem"
	defaultTokenFile   = "var/run/secrets/tokens/istio-token"
	systemRootsKeyword = "SYSTEM"
)

// SourceConfig specifies how the workload obtains its certificate.
type SourceConfig struct {
	// RootDir is the directory against which relative paths are resolved. The
	// default is ".".
	RootDir string
	Log     *slog.Logger // if nil, logs are discarded

	// FileMountedCerts (FILE_MOUNTED_CERTS) specifies that the certificates are
	// mounted in ./etc/certs. The CA is not called, even if the files do not
	// exist yet.
	FileMountedCerts bool
	// SDSSocket (WORKLOAD_IDENTITY_SOCKET_FILE) is the file name of an external
	// SDS server's socket in ./var/run/secrets/workload-spiffe-uds. The default
	// is "socket". With any other name, the source waits for the server and
	// never falls back to the CA.
	SDSSocket string
	// SDSTimeout (WORKLOAD_IDENTITY_SOCKET_TIMEOUT) is how long to wait for a
	// server on the default socket before falling back to the CA. If it is
	// zero, the socket is checked once.
	SDSTimeout time.Duration
	// Node identifies this proxy to the SDS server. It may be nil, which SPIRE
	// accepts.
	Node *corev3.Node
	// OutputDir (OUTPUT_CERTS) is the directory to which key.pem,
	// cert-chain.pem and root-cert.pem are written each time a certificate is
	// issued. If it is empty, no files are written.
	OutputDir string

	// CSR configures the requests to the CA. It is used unless the certificates
	// are mounted.
	CSR CSRConfig
}

// NewSource selects a certificate source in the same order as Istio's agent:
//   - An SDS server on a Unix socket, such as the SPIRE agent.
//   - The mounted workload-spiffe-credentials directory, if all three files
//     exist.
//   - The files mounted in ./etc/certs, whether or not FILE_MOUNTED_CERTS is
//     set.
//   - A CSR to the CA, for any credentials that are not mounted.
func NewSource(c SourceConfig) (CertificateSource, error) {
	c.RootDir = cmp.Or(c.RootDir, ".")
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	socket, useSDS, err := findSDSSocket(c)
	if err != nil {
		return nil, err
	}
	if useSDS {
		return &sdsSource{socketPath: socket, node: withoutBuildVersion(c.Node), log: c.Log}, nil
	}
	if hasNonEmptyFiles(filepath.Join(c.RootDir, credentialDir), certChainFile, keyFile, rootCertFile) {
		return newFileSource(c, credentialDir, keyPairAndRoots), nil
	}
	mounted := filepath.Join(c.RootDir, fileMountedDir)
	var mountedParts credentialSelection
	// Files that this process wrote itself must not be treated as mounted,
	// because they would never be renewed.
	if !isSameDir(resolveOutputDir(c), mounted) {
		mountedParts = credentialSelection{
			includesKeyPair: hasNonEmptyFiles(mounted, certChainFile, keyFile),
			includesRoots:   hasNonEmptyFiles(mounted, rootCertFile),
		}
	}
	if c.FileMountedCerts || mountedParts == keyPairAndRoots {
		return newFileSource(c, fileMountedDir, keyPairAndRoots), nil
	}
	ca, err := newCSRSource(c)
	if err != nil || mountedParts == (credentialSelection{}) {
		return ca, err
	}
	ca.provides = credentialSelection{
		includesKeyPair: !mountedParts.includesKeyPair,
		includesRoots:   !mountedParts.includesRoots,
	}
	return &combinedSource{files: newFileSource(c, fileMountedDir, mountedParts), certsFromCA: ca}, nil
}

// credentialSelection specifies which credentials to obtain from a certificate
// source, such as a CA or mounted files. The choices are the workload
// certificate with its private key, the mesh's root certificates, or both.
type credentialSelection struct{ includesKeyPair, includesRoots bool }

var keyPairAndRoots = credentialSelection{includesKeyPair: true, includesRoots: true}

// A combinedSource is a [CertificateSource] that reads the mounted credentials
// from files and obtains the rest from the CA.
type combinedSource struct {
	files       *fileSource
	certsFromCA *csrSource
}

func (s *combinedSource) String() string {
	return s.files.String() + " and " + s.certsFromCA.String()
}

// Run implements [CertificateSource].
func (s *combinedSource) Run(ctx context.Context, store *SecretStore) error {
	s.files.loadAndWatch(ctx, store)
	return s.certsFromCA.Run(ctx, store)
}

// isListening reports whether a server accepts connections on the Unix socket
// at the given path.
func isListening(socket string) bool {
	conn, err := net.DialTimeout("unix", socket, time.Second)
	if err != nil {
		return false
	}
	_ = conn.Close() // only the dial result matters
	return true
}

// isSameDir reports whether the paths a and b refer to the same existing
// directory.
func isSameDir(a, b string) bool {
	first, errA := os.Stat(a)
	second, errB := os.Stat(b)
	return errors.Join(errA, errB) == nil && os.SameFile(first, second)
}

// hasNonEmptyFiles reports whether all of the named files exist in dir and are
// not empty.
func hasNonEmptyFiles(dir string, names ...string) bool {
	for _, n := range names {
		if st, err := os.Stat(filepath.Join(dir, n)); err != nil || st.IsDir() || st.Size() == 0 {
			return false
		}
	}
	return true
}

// These are the names of the three credential files, both in mounted
// directories and in OUTPUT_CERTS.
const (
	certChainFile = "cert-chain.pem"
	keyFile       = "key.pem"
	rootCertFile  = "root-cert.pem"
)

// writeCertificates writes the credentials to dir for OUTPUT_CERTS. Each file
// is replaced atomically and is readable only by its owner.
func writeCertificates(dir string, chain, key, root []byte) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	for _, f := range []struct {
		name string
		data []byte
	}{{keyFile, key}, {certChainFile, chain}, {rootCertFile, root}} {
		path := filepath.Join(dir, f.name)
		tmp := path + ".tmp"
		if err := os.WriteFile(tmp, f.data, 0o600); err != nil {
			return err
		}
		if err := os.Rename(tmp, path); err != nil {
			return err
		}
	}
	return nil
}

// watchCRL loads the certificate revocation lists from the file in which istiod
// distributes them, if that file exists, and saves them in the given
// [SecretStore]. It reloads them when the file changes.
func watchCRL(root string, log *slog.Logger, store *SecretStore) {
	path := filepath.Join(root, istiodCRLFile)
	load := func() {
		pem, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			// This is the normal case. If the file was removed, the previous
			// revocations stay in effect.
			return
		}
		if err == nil {
			err = store.SetCRL(pem)
		}
		if err != nil {
			log.Error("failed to apply the certificate revocation list; keeping the previous one", "file",
				path, "error", err)
		}
	}
	load()
	store.watcher.watch([]string{path}, load)
}
