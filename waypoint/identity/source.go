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

// Source obtains the workload certificate and the trust bundle and keeps them current in a Store.
type Source interface {
	// Run fills the store and renews until ctx ends, whose error it returns. It does not give up: when a
	// renewal fails the old certificate stays and the attempt is repeated.
	Run(ctx context.Context, store *Store) error
	// String says where the certificate comes from, for the start-up log.
	String() string
}

// Paths at which Istio's agent looks, relative to the root directory.
const (
	credentialDir    = "var/run/secrets/workload-spiffe-credentials"
	fileMountedDir   = "etc/certs"
	sdsSocketDir     = "var/run/secrets/workload-spiffe-uds"
	defaultSDSSocket = "socket"
	istiodRootFile   = "var/run/secrets/istio/root-cert.pem"
	istiodCRLFile    = "var/run/secrets/istio/crl/ca-crl.pem"
	defaultTokenFile = "var/run/secrets/tokens/istio-token"
	systemRootsValue = "SYSTEM"
)

// SourceConfig says how the workload gets its certificate.
type SourceConfig struct {
	// Root is the directory that relative paths start from; "" means ".".
	Root string
	Log  *slog.Logger // nil discards

	// FileMounted (FILE_MOUNTED_CERTS) says that certificates are mounted in ./etc/certs, and that there is no CA to ask for what is
	// not there yet.
	FileMounted bool
	// SDSSocket (WORKLOAD_IDENTITY_SOCKET_FILE) is the file name of an external SDS server's socket in
	// ./var/run/secrets/workload-spiffe-uds; "" means "socket", and one of another name is waited for.
	SDSSocket string
	// SDSTimeout (WORKLOAD_IDENTITY_SOCKET_TIMEOUT) is how long to wait for "socket" to be there before the CA is asked; 0 looks once.
	SDSTimeout time.Duration
	// Node is who asks the SDS server; nil is nobody in particular, which SPIRE takes.
	Node *corev3.Node
	// OutputDir (OUTPUT_CERTS) is where key.pem, cert-chain.pem and root-cert.pem are written after each
	// issue; "" writes nothing.
	OutputDir string

	// CSR configures the request to the CA, used unless certificates are mounted.
	CSR CSRConfig
}

// NewSource picks the source as Istio's agent does: an SDS server on a socket, such as SPIRE's agent; mounted workload-spiffe-credentials when all three files
// exist; what is mounted in ./etc/certs, whether or not FILE_MOUNTED_CERTS is set; and a CSR to the CA for the rest.
func NewSource(c SourceConfig) (Source, error) {
	c.Root, c.Log = cmp.Or(c.Root, "."), cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	socket, useSDS, err := findSDSSocket(c)
	if err != nil {
		return nil, err
	}
	if useSDS {
		return &sdsSource{socket: socket, node: c.Node, log: c.Log}, nil
	}
	if hasNonEmptyFiles(filepath.Join(c.Root, credentialDir), certChainFile, keyFile, rootCertFile) {
		return newFileSource(c, credentialDir, allCredentials), nil
	}
	mounted := filepath.Join(c.Root, fileMountedDir)
	var mountedParts credentialParts
	if !isSameDir(resolveOutputDir(c), mounted) { // what this process writes itself is not mounted: it would never be renewed
		mountedParts = credentialParts{
			keyPair: hasNonEmptyFiles(mounted, certChainFile, keyFile), roots: hasNonEmptyFiles(mounted, rootCertFile),
		}
	}
	if c.FileMounted || mountedParts == allCredentials {
		return newFileSource(c, fileMountedDir, allCredentials), nil
	}
	ca, err := newCSRSource(c)
	if err != nil || mountedParts == (credentialParts{}) {
		return ca, err
	}
	ca.provides = credentialParts{keyPair: !mountedParts.keyPair, roots: !mountedParts.roots}
	return &hybridSource{files: newFileSource(c, fileMountedDir, mountedParts), ca: ca}, nil
}

// parts is what a source answers for: the workload's certificate with its key, and the roots of the mesh.
type credentialParts struct{ keyPair, roots bool }

var allCredentials = credentialParts{keyPair: true, roots: true}

// partlyMounted takes from files what is mounted, and the rest from the CA.
type hybridSource struct {
	files *fileSource
	ca    *csrSource
}

func (p *hybridSource) String() string { return p.files.String() + " and " + p.ca.String() }

// Run implements [Source].
func (p *hybridSource) Run(ctx context.Context, store *Store) error {
	p.files.loadAndWatch(ctx, store)
	return p.ca.Run(ctx, store)
}

// listens tells whether somebody answers at a Unix socket.
func isListening(socket string) bool {
	conn, err := net.DialTimeout("unix", socket, time.Second)
	if err != nil {
		return false
	}
	_ = conn.Close() // only the answer mattered
	return true
}

// sameFolder tells whether two paths lead to one folder, which is there.
func isSameDir(a, b string) bool {
	first, errA := os.Stat(a)
	second, errB := os.Stat(b)
	return errors.Join(errA, errB) == nil && os.SameFile(first, second)
}

// filesExist tells whether all of these files are there and hold something.
func hasNonEmptyFiles(dir string, names ...string) bool {
	for _, n := range names {
		if st, err := os.Stat(filepath.Join(dir, n)); err != nil || st.IsDir() || st.Size() == 0 {
			return false
		}
	}
	return true
}

// Names of the three files, both where they are mounted and where OUTPUT_CERTS writes them.
const (
	certChainFile = "cert-chain.pem"
	keyFile       = "key.pem"
	rootCertFile  = "root-cert.pem"
)

// writeCertificates dumps the credentials for OUTPUT_CERTS, each file replaced atomically and readable by
// the owner only.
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

// watchCRL keeps the revocation lists that istiod distributes in the store, when the file is there.
func watchCRL(root string, log *slog.Logger, store *Store) {
	path := filepath.Join(root, istiodCRLFile)
	load := func() {
		pem, err := os.ReadFile(path)
		if errors.Is(err, fs.ErrNotExist) {
			return // the normal case; a file that vanishes does not un-revoke anybody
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
