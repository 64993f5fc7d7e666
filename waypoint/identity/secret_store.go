package identity

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	tlsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/transport_sockets/tls/v3"
	"google.golang.org/protobuf/proto"
)

// StoreOptions configures a [SecretStore]. The zero value is usable.
type StoreOptions struct {
	// RootDir is the directory against which relative paths are resolved. The
	// default is ".". In the container, that is "/", the working directory of
	// Istio's image.
	RootDir string
	// Log receives messages about reloads and failures. If it is nil, they are
	// discarded.
	Log *slog.Logger
	// FileReloadDebounce is how long watched files must stay unchanged before
	// they are reloaded, because a certificate and its key are rarely replaced
	// in one step. Zero means 100 ms, the default of Istio's
	// FILE_DEBOUNCE_DURATION.
	FileReloadDebounce time.Duration
	// Now returns the current time. The default is [time.Now]. Tests set it to
	// simulate expiry.
	Now func() time.Time
}

// A SecretStore holds secrets by SDS name. There are three kinds of name:
//   - "default" and "ROOTCA" are set by a [CertificateSource].
//   - "file-cert:<cert>~<key>", "file-root:<ca>" and "file-root:system" are
//     read from files by the Store.
//   - Other names, such as "kubernetes://...", are pushed over xDS.
//
// Reading a secret during a handshake takes no lock. A secret that is never
// provided, such as one with an invalid:// name, never becomes ready, and
// handshakes that need it fail.
type SecretStore struct {
	rootDir string
	log     *slog.Logger
	now     func() time.Time
	watcher *fileWatcher
	// matchedMountedRoot is whether the mounted root had signed the workload
	// certificate when that arrived.
	matchedMountedRoot atomic.Bool

	// mu serializes writers. Readers use secretEntry.current without a lock.
	mu              sync.Mutex
	entries         map[string]*secretHolder
	subscribers     map[*func(name string)]bool // a set
	rootCertSources rootCertSources
}

// A secretHolder holds the current version of one named secret. It lives as
// long as its [SecretStore], so TLS contexts can keep a pointer to it.
type secretHolder struct {
	name                string
	current             atomic.Pointer[secretVersion]
	isNeededByTLSConfig atomic.Bool
	notReadyErr         atomic.Pointer[error] // reason that the secret is not ready
}

var errSecretNotReceived = errors.New("not received yet")

// NewStore returns an empty SecretStore. Call [SecretStore.Close] to stop
// watching files.
//
// NewStore also makes the whole process accept certificates with a negative
// serial number.
func NewStore(o StoreOptions) *SecretStore {
	allowNegativeSerials()
	if o.Now == nil {
		o.Now = time.Now
	}
	log := cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &SecretStore{
		rootDir:     cmp.Or(o.RootDir, "."),
		log:         log,
		now:         o.Now,
		watcher:     newFileWatcher(cmp.Or(o.FileReloadDebounce, 100*time.Millisecond), log),
		entries:     map[string]*secretHolder{},
		subscribers: map[*func(string)]bool{},
	}
}

// Close stops watching files. The stored secrets remain readable.
func (s *SecretStore) Close() { s.watcher.close() }

// ensure returns the entry for the named secret, creating it if necessary. If
// required is true, it also marks the secret as needed by a TLS context. The
// first time that happens for a file-based secret, the store loads its files
// and starts watching them.
func (s *SecretStore) ensure(name string, required bool) *secretHolder {
	s.mu.Lock()
	h := s.ensureLocked(name)
	first := required && !h.isNeededByTLSConfig.Swap(true)
	s.mu.Unlock()
	if first && isFileSecret(name) {
		s.watchFileSecret(h)
	}
	return h
}

func (s *SecretStore) ensureLocked(name string) *secretHolder {
	h := s.entries[name]
	if h == nil {
		h = &secretHolder{name: name}
		s.entries[name] = h
	}
	return h
}

// MarkSecretRequired marks the named secret as required. The store then loads
// and watches a file-based secret, and [SecretStore.Secrets] lists the secret
// even before it arrives. Compiling a TLS context marks all of its secrets as
// required.
func (s *SecretStore) MarkSecretRequired(name string) { s.ensure(name, true) }

func (h *secretHolder) load() (*secretVersion, error) {
	if sec := h.current.Load(); sec != nil {
		return sec, nil
	}
	cause := errSecretNotReceived
	p := h.notReadyErr.Load()
	switch {
	case p != nil:
		cause = *p
	case strings.HasPrefix(h.name, "invalid://"):
		cause = errors.New("istiod could not resolve the secret reference; check the status of the BackendTLSPolicy or DestinationRule")
	}
	return nil, fmt.Errorf("secret %q is not ready: %w", h.name, cause)
}

// Subscribe registers fn to be called with the name of a secret after each
// change to that secret, including its removal. The subscription lasts until
// cancel is called. fn runs on the goroutine that made the change, with no
// locks held, and must not block.
func (s *SecretStore) Subscribe(fn func(name string)) (cancel func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subscribers[&fn] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.subscribers, &fn)
	}
}

func (s *SecretStore) notifySecretChanged(name string) {
	s.mu.Lock()
	fns := slices.Collect(maps.Keys(s.subscribers))
	s.mu.Unlock()
	for _, fn := range fns {
		(*fn)(name)
	}
}

// isLocalSecret reports whether this process provides the named secret itself
// instead of receiving it over xDS. Istio's agent serves the same names from
// its SDS socket.
func isLocalSecret(name string) bool {
	return name == WorkloadSecret || name == TrustBundleSecretName || isFileSecret(name)
}

// SetXDSSecret stores a secret that was pushed over xDS. On error, the previous
// version stays active and the caller should NACK the update. The error names
// the secret and the invalid field.
//
// Names of local secrets are rejected, so that a pushed "ROOTCA" cannot replace
// the roots of the mesh.
func (s *SecretStore) SetXDSSecret(name, version string, sec *tlsv3.Secret) error {
	if isLocalSecret(name) {
		return fmt.Errorf("secret %q: this name is reserved for a local secret and cannot be set over xDS", name)
	}
	return s.setSecret(name, version, sec)
}

// setSecret parses an Envoy Secret message and makes it the current version of
// the named secret. It notifies subscribers unless the secret is unchanged.
func (s *SecretStore) setSecret(name, version string, in *tlsv3.Secret) error {
	sec, err := newSecret(s.rootDir, name, version, s.now(), in)
	if err == nil && s.ensure(name, false).set(sec) {
		s.notifySecretUpdated(sec)
	}
	return err
}

// MarkXDSSecretRemoved records that xDS has removed the named secret. As in
// Envoy, the last version stays active until [SecretStore.RetainXDSSecrets]
// shows that the configuration no longer refers to it. A removal may be
// temporary, because istiod also removes a secret when the authorization check
// for it fails.
func (s *SecretStore) MarkXDSSecretRemoved(name string) {
	if isLocalSecret(name) {
		return
	}
	h := s.ensure(name, false)
	removedErr := errors.New("removed by the control plane")
	h.notReadyErr.Store(&removedErr)
	if h.current.Load() != nil {
		s.log.Warn("istiod removed a secret that the configuration still refers to; keeping its last version",
			"secret", name)
	}
}

// RetainXDSSecrets discards all xDS secrets except those in names, which must
// list the secrets that the configuration refers to. A discarded secret must be
// pushed again before it can be used.
func (s *SecretStore) RetainXDSSecrets(names []string) {
	for _, h := range s.sortedEntries() {
		if !isLocalSecret(h.name) && !slices.Contains(names, h.name) && h.current.Swap(nil) != nil {
			s.notifySecretChanged(h.name)
		}
	}
}

// notifySecretUpdated notifies the store's subscribers that sec is the new
// version of a secret. It also logs any root certificates in sec that could not
// be parsed. The caller must not hold s.mu.
func (s *SecretStore) notifySecretUpdated(sec *secretVersion) {
	for _, c := range sec.unparsableRoots {
		s.log.Warn("skipping an invalid root certificate; peers that depend on it will be rejected", "secret",
			sec.Name, "reason", c)
	}
	s.notifySecretChanged(sec.Name)
}

func (h *secretHolder) set(sec *secretVersion) (changed bool) {
	old := h.current.Load()
	if old != nil && old.Version == sec.Version && old.certDigest == sec.certDigest &&
		proto.Equal(old.Secret, sec.Secret) {
		return false
	}
	h.current.Store(sec)
	h.notReadyErr.Store(nil)
	return true
}

// SetWorkloadCert replaces the workload certificate ("default") with a PEM
// chain, leaf first, and its private key. On error, the previous certificate is
// kept.
func (s *SecretStore) SetWorkloadCert(chainPEM, keyPEM []byte) error {
	err := s.setSecret(WorkloadSecret, computeSecretVersionHash(chainPEM),
		newCertificateSecret(WorkloadSecret, chainPEM, keyPEM))
	if err != nil {
		return err
	}
	s.matchedMountedRoot.Store(s.verifyWithMountedRoot() == nil)
	return nil
}

// sortedEntries returns all entries of the store, sorted by name.
func (s *SecretStore) sortedEntries() []*secretHolder {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.entries), func(a, b *secretHolder) int {
		return strings.Compare(a.name, b.name)
	})
}
