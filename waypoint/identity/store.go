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

// StoreOptions configures a [Store]. The zero value is usable.
type StoreOptions struct {
	// Root is the directory that relative paths start from; "" means ".". In the container it is "/",
	// the working directory of Istio's image.
	Root string
	// Log receives reloads and failures; nil discards them.
	Log *slog.Logger
	// Debounce is how long a change to files has to be quiet before they are read again; 0 means 100 ms,
	// Istio's FILE_DEBOUNCE_DURATION. A certificate and its key are seldom replaced in one step.
	Debounce time.Duration
	// Now replaces the clock in tests of expiry.
	Now func() time.Time
}

// Store keeps secrets by SDS name: `default` and `ROOTCA` (set by a [Source]), `file-cert:<cert>~<key>`,
// `file-root:<ca>` and `file-root:system` (read here), and those that xDS pushes (`kubernetes://…`).
//
// Reading a secret during a handshake takes no lock. A name that nobody has answered, `invalid://…`
// among them, stays not ready for ever, and handshakes that need it fail.
type Store struct {
	rootDir string
	log     *slog.Logger
	now     func() time.Time
	watcher *fileWatcher

	mu          sync.Mutex // serialises writers; readers use entry.current
	entries     map[string]*secretEntry
	subscribers map[*func(name string)]bool // a set
	trustInputs trustBundleInputs
}

// entry is one name for as long as the Store lives; TLS contexts hold it.
type secretEntry struct {
	name        string
	current     atomic.Pointer[secret]
	required    atomic.Bool           // some context needs it
	notReadyErr atomic.Pointer[error] // why it is not ready
}

var errNotReceived = errors.New("not received yet")

// NewStore returns an empty Store. Close it to stop watching files.
func NewStore(o StoreOptions) *Store {
	if o.Now == nil {
		o.Now = time.Now
	}
	log := cmp.Or(o.Log, slog.New(slog.DiscardHandler))
	return &Store{
		rootDir: cmp.Or(o.Root, "."), log: log, now: o.Now,
		watcher:     newFileWatcher(cmp.Or(o.Debounce, 100*time.Millisecond), log),
		entries:     map[string]*secretEntry{},
		subscribers: map[*func(string)]bool{},
	}
}

// Close stops watching files. Secrets stay readable.
func (s *Store) Close() { s.watcher.close() }

// lookup returns the entry of a name and makes it if need be. File names are loaded and watched the
// first time that somebody requires them.
func (s *Store) getOrCreateEntry(name string, required bool) *secretEntry {
	s.mu.Lock()
	e := s.entryLocked(name)
	first := required && !e.required.Swap(true)
	s.mu.Unlock()
	if first && isFileSecret(name) {
		s.watchFileSecret(e)
	}
	return e
}

func (s *Store) entryLocked(name string) *secretEntry {
	e := s.entries[name]
	if e == nil {
		e = &secretEntry{name: name}
		s.entries[name] = e
	}
	return e
}

// Require declares that name is needed: files are loaded and watched, and [Store.Secrets] lists the name before it has arrived. Compiling a TLS context requires its names.
func (s *Store) Require(name string) { s.getOrCreateEntry(name, true) }

func (e *secretEntry) load() (*secret, error) {
	if sec := e.current.Load(); sec != nil {
		return sec, nil
	}
	cause := errNotReceived
	switch p := e.notReadyErr.Load(); {
	case p != nil:
		cause = *p
	case strings.HasPrefix(e.name, "invalid://"):
		cause = errors.New("istiod could not resolve the secret reference; check the status of the " +
			"BackendTLSPolicy or DestinationRule")
	}
	return nil, fmt.Errorf("secret %q is not ready: %w", e.name, cause)
}

// Subscribe calls fn with a name after each change of that secret, its removal included, until cancel is
// called. fn runs on the goroutine that made the change, without locks held; it must not block.
func (s *Store) Subscribe(fn func(name string)) (cancel func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.subscribers[&fn] = true
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.subscribers, &fn)
	}
}

func (s *Store) notify(name string) {
	s.mu.Lock()
	fns := slices.Collect(maps.Keys(s.subscribers))
	s.mu.Unlock()
	for _, fn := range fns {
		(*fn)(name)
	}
}

// isLocal says whether a name is answered by this process rather than by xDS, as Istio's agent answers
// it from its own SDS socket.
func isLocalSecret(name string) bool {
	return name == WorkloadCertificate || name == TrustBundle || isFileSecret(name)
}

// SetXDS stores a secret pushed by xDS. On error the former version stays in force and the caller NACKs;
// the error names the secret and the field. Names that this process answers itself are refused: a pushed
// `ROOTCA` must not replace the mesh's roots.
func (s *Store) SetXDSSecret(name, version string, sec *tlsv3.Secret) error {
	if isLocalSecret(name) {
		return fmt.Errorf("secret %q: this name is reserved for a local secret and cannot be set over xDS", name)
	}
	return s.setSecret(name, version, sec)
}

// set makes in the current version of a secret and tells subscribers, unless it was re-sent unchanged.
func (s *Store) setSecret(name, version string, in *tlsv3.Secret) error {
	sec, err := newSecret(s.rootDir, name, version, s.now(), in)
	if err == nil && s.getOrCreateEntry(name, false).set(sec) {
		s.announceVersion(sec)
	}
	return err
}

// RemoveXDS notes that xDS has removed a secret. The last version stays in force until [Store.Retain] says that nobody names it any more,
// as in Envoy: istiod removes secrets that it may not read, and so it seems to it when a review of its rights has failed for a moment.
func (s *Store) MarkXDSSecretRemoved(name string) {
	if isLocalSecret(name) {
		return
	}
	e := s.getOrCreateEntry(name, false)
	removedErr := errors.New("removed by the control plane")
	e.notReadyErr.Store(&removedErr)
	if e.current.Load() != nil {
		s.log.Warn("istiod removed a secret that the configuration still refers to; keeping its last version",
			"secret", name)
	}
}

// Retain forgets the secrets of xDS that are not among names, which are those that the configuration has. One that is named again has to come
// again.
func (s *Store) Retain(names []string) {
	for _, e := range s.sortedEntries() {
		if !isLocalSecret(e.name) && !slices.Contains(names, e.name) && e.current.Swap(nil) != nil {
			s.notify(e.name)
		}
	}
}

// changed tells of a new version, without locks held.
func (s *Store) announceVersion(sec *secret) {
	for _, c := range sec.skippedRoots {
		s.log.Warn("skipping an invalid root certificate; peers that depend on it will be rejected", "secret",
			sec.Name, "reason", c)
	}
	s.notify(sec.Name)
}

func (e *secretEntry) set(sec *secret) (changed bool) {
	old := e.current.Load()
	if old != nil && old.Version == sec.Version && old.certDigest == sec.certDigest &&
		proto.Equal(old.Secret, sec.Secret) {
		return false
	}
	e.current.Store(sec)
	e.notReadyErr.Store(nil)
	return true
}

// SetWorkload replaces the workload certificate (`default`): a PEM chain, leaf first, and its key. On
// error the old one stays.
func (s *Store) SetWorkloadCertificate(chainPEM, keyPEM []byte) error {
	return s.setSecret(WorkloadCertificate, contentVersion(chainPEM),
		newCertificateSecret(WorkloadCertificate, chainPEM, keyPEM))
}

// all returns the entries sorted by name.
func (s *Store) sortedEntries() []*secretEntry {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.entries), func(a, b *secretEntry) int {
		return strings.Compare(a.name, b.name)
	})
}
