// Package fetch downloads the modules of Wasm plugins, as Istio's agent does
// for Envoy.
//
// An http or https URL refers to a file, which may be packed with gzip or tar.
// An oci URL refers to an image in any of the three formats in which plugins
// are published. A download that fails with a transient error is attempted up
// to five times.
//
// Link-local addresses and other cloud metadata addresses, which hand out
// credentials without authentication, are never dialed. This applies whether
// the address is from the configuration, a redirect or a registry.
package fetch

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"
)

// DefaultMaxModuleBytes is the default size limit of a module, both compressed
// and uncompressed. It matches Istio's agent.
const DefaultMaxModuleBytes = 256 << 20

// MaxAttempts is the number of times that a download is attempted if it fails
// with a transient error. By default, the first retry follows after half a
// second, and the delay doubles for each further retry.
const MaxAttempts = 5

// A ModuleSource describes where to download a module from.
type ModuleSource struct {
	// URL is the location of the module. Its scheme is http, https or oci.
	URL string
	// SHA256 is the expected checksum in hexadecimal. It is the checksum of the
	// unpacked module for http and https, and the manifest digest for oci. If
	// it is empty, the checksum is not verified.
	SHA256 string
	// PullSecret is a Docker configuration in JSON that holds registry
	// credentials. If it is empty, the default Docker configuration is used,
	// such as the one in DOCKER_CONFIG.
	PullSecret string
	// Timeout limits each attempt. If it is 0, Istio's default of 30 seconds
	// applies.
	Timeout time.Duration
	// MaxModuleBytes lowers the Fetcher's size limit for this module, unless it
	// is 0.
	MaxModuleBytes int64
}

// A Fetcher downloads modules. It is safe for concurrent use.
type Fetcher struct {
	// InsecureHosts lists the hosts whose certificates are not verified and
	// whose registries may be accessed over plain HTTP (Istio's
	// WASM_INSECURE_REGISTRIES). The entry "*" matches all hosts.
	InsecureHosts []string
	// RetryDelay is the delay before the second attempt. If it is 0, half a
	// second is used.
	RetryDelay time.Duration
	// BlockedRanges lists address ranges that are never dialed, in addition to
	// cloud metadata addresses (Istio's BLOCKED_CIDRS_IN_WASM_FETCH).
	BlockedRanges []netip.Prefix
	// MaxModuleBytes is the size limit of a module
	// (ISTIO_WASM_MAX_BINARY_SIZE_BYTES). If it is 0, the constant
	// DefaultMaxModuleBytes applies.
	MaxModuleBytes int64

	// blockedAddrForTests is treated like a cloud metadata address. Tests run a
	// server there, so that they never need to dial a real metadata service.
	blockedAddrForTests netip.AddrPort
}

// FetchModule downloads the module that s describes. Its errors contain no
// credentials and no URL queries.
func (f *Fetcher) FetchModule(ctx context.Context, s ModuleSource) ([]byte, error) {
	limit := cmp.Or(f.MaxModuleBytes, DefaultMaxModuleBytes)
	s.MaxModuleBytes = min(limit, cmp.Or(s.MaxModuleBytes, limit))
	module, err := f.download(ctx, s)
	if err != nil {
		return nil, &redactedError{err}
	}
	return module, nil
}

func (f *Fetcher) download(ctx context.Context, s ModuleSource) ([]byte, error) {
	u, err := url.Parse(s.URL)
	if err != nil {
		return nil, errors.New("invalid module URL")
	}
	get := f.fetchFile
	switch u.Scheme {
	case "http", "https":
	case "oci":
		get = f.fetchImage
	default:
		return nil, fmt.Errorf("unsupported URL scheme %q: must be http, https or oci", u.Scheme)
	}
	if s.Timeout <= 0 {
		s.Timeout = 30 * time.Second
	}
	pause := cmp.Or(f.RetryDelay, 500*time.Millisecond)
	client := &http.Client{Transport: f.newTransport(u.Host)}
	defer client.CloseIdleConnections()
	for try := 1; ; try++ {
		attemptCtx, cancel := context.WithTimeout(ctx, s.Timeout)
		module, err := get(attemptCtx, client, u, s)
		cancel()
		var retryable *retryableError
		if err == nil && !strings.HasPrefix(string(module[:min(4, len(module))]), "\x00asm") {
			return nil, errors.New("downloaded file is not a WebAssembly module")
		}
		if err == nil || !errors.As(err, &retryable) || try == MaxAttempts || ctx.Err() != nil {
			return module, err
		}
		select {
		case <-ctx.Done():
		case <-time.After(pause):
		}
		pause *= 2
	}
}

// A retryableError wraps a transient error, after which the download is
// attempted again.
type retryableError struct{ error }

func (e *retryableError) Unwrap() error { return e.error }

func (f *Fetcher) isInsecure(host string) bool {
	return slices.Contains(f.InsecureHosts, "*") || slices.Contains(f.InsecureHosts, host)
}

// fetchFile downloads a module over HTTP, unpacks it and verifies its checksum.
func (f *Fetcher) fetchFile(ctx context.Context, client *http.Client, u *url.URL, s ModuleSource) ([]byte, error) {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), nil)
	if err != nil {
		return nil, err
	}
	a, err := client.Do(q)
	if err != nil {
		return nil, classifyNetworkError(err)
	}
	defer func() { _ = a.Body.Close() }()
	if a.StatusCode != http.StatusOK {
		err := fmt.Errorf("server responded with status %d", a.StatusCode)
		if a.StatusCode >= 500 && a.StatusCode != http.StatusNotImplemented {
			return nil, &retryableError{err}
		}
		return nil, err
	}
	packed, err := readLimited(a.Body, s.MaxModuleBytes)
	if err != nil {
		return nil, classifyNetworkError(err)
	}
	module, err := extractModuleFromArchive(packed, s.MaxModuleBytes)
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(module)
	return module, verifyChecksum(hex.EncodeToString(sum[:]), s.SHA256)
}

func verifyChecksum(got, want string) error {
	if want != "" && !strings.EqualFold(got, want) {
		return fmt.Errorf("checksum mismatch: got %s, expected %s", got, want)
	}
	return nil
}

// classifyNetworkError wraps a network error in a *retryableError if a retry
// may help.
func classifyNetworkError(err error) error {
	if forbidden, ok := errors.AsType[*forbiddenAddressError](err); ok {
		return forbidden
	}
	if _, ok := errors.AsType[*TooLargeError](err); ok {
		return err
	}
	// A firewall that drops packets must not keep a new pod unready for
	// minutes.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && op.Timeout() {
		return err
	}
	return &retryableError{err}
}

// A TooLargeError reports that a module exceeds the size limit.
type TooLargeError struct {
	LimitBytes int64
}

func (e *TooLargeError) Error() string {
	if e.LimitBytes < 1<<20 {
		return fmt.Sprintf("module is larger than %d bytes", e.LimitBytes)
	}
	return fmt.Sprintf("module is larger than %d MiB", e.LimitBytes>>20)
}

func readLimited(r io.Reader, limit int64) ([]byte, error) {
	out, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err == nil && int64(len(out)) > limit {
		return nil, &TooLargeError{limit}
	}
	return out, err
}
