// Package fetch gets the modules of Wasm plugins, as Istio's agent does for an Envoy.
//
// From http and https it takes the file, which may be packed with gzip or tar; from oci the image, in each of the three forms in which plugins are published. A
// server that fails is asked five times. Link-local addresses, and others under which clouds give credentials to whoever asks, are never dialled, whoever names them:
// the configuration, a redirect or a registry.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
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

// MaxBytes is the default size limit of a module, both compressed and
// uncompressed. It matches Istio's agent.
const MaxBytes = 256 << 20

// Tries are how often a server is asked that fails, first after half a second and then after twice as long each time.
const MaxAttempts = 5

// Source is where a module comes from.
type Source struct {
	// URL has the scheme http, https or oci.
	URL string
	// SHA256 is what the module has to be, in hexadecimal: the file's for http and https, that of the manifest for oci. Empty: whatever comes.
	SHA256 string
	// PullSecret is a Docker configuration in JSON, with the credentials of registries. Empty: what DOCKER_CONFIG has, if that is set.
	PullSecret string
	// Timeout is for each try; 0: 30 seconds, Istio's default.
	Timeout time.Duration
	// MaxBytes lowers the Fetcher's size limit for this module, unless it is 0.
	MaxBytes int64
}

// Fetcher fetches modules. It may be used from any goroutine.
type Fetcher struct {
	// Insecure are hosts whose certificates are not checked, and registries that are asked over plain HTTP; "*": all (Istio's WASM_INSECURE_REGISTRIES).
	InsecureHosts []string
	// Pause is before the second try; 0: half a second.
	RetryDelay time.Duration
	// Blocked lists address ranges that are never dialed, in addition to cloud
	// metadata addresses (Istio's BLOCKED_CIDRS_IN_WASM_FETCH).
	Blocked []netip.Prefix
	// MaxBytes is the size limit of a module (ISTIO_WASM_MAX_BINARY_SIZE_BYTES).
	// If it is 0, the constant MaxBytes applies.
	MaxBytes int64

	// barred is forbidden too. Tests have a server there, so that they need not aim at a real metadata service.
	testBlockedAddr netip.AddrPort
}

// Module downloads a module. Its errors contain no credentials and no queries.
func (f *Fetcher) FetchModule(ctx context.Context, s Source) ([]byte, error) {
	limit := cmp.Or(f.MaxBytes, MaxBytes)
	s.MaxBytes = min(limit, cmp.Or(s.MaxBytes, limit))
	module, err := f.download(ctx, s)
	if err != nil {
		return nil, &redactedError{err}
	}
	return module, nil
}

func (f *Fetcher) download(ctx context.Context, s Source) ([]byte, error) {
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

// laterError may be another one when the server is asked again.
type retryableError struct{ error }

func (e *retryableError) Unwrap() error { return e.error }

func (f *Fetcher) isInsecure(host string) bool {
	return slices.Contains(f.InsecureHosts, "*") || slices.Contains(f.InsecureHosts, host)
}

// file gets a module by HTTP.
func (f *Fetcher) fetchFile(ctx context.Context, client *http.Client, u *url.URL, s Source) ([]byte, error) {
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
	packed, err := readLimited(a.Body, s.MaxBytes)
	if err != nil {
		return nil, classifyNetworkError(err)
	}
	module, err := unpack(packed, s.MaxBytes)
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

// failed classifies a network error, and marks it for a retry if that may help.
func classifyNetworkError(err error) error {
	if forbidden, ok := errors.AsType[*forbiddenError](err); ok {
		return forbidden
	}
	if _, ok := errors.AsType[*TooLargeError](err); ok {
		return err
	}
	// A firewall that drops packets must not keep a new pod unready for minutes.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" && op.Timeout() {
		return err
	}
	return &retryableError{err}
}

// A TooLargeError reports that a module exceeds the size limit.
type TooLargeError struct {
	Limit int64 // in bytes
}

func (e *TooLargeError) Error() string {
	if e.Limit < 1<<20 {
		return fmt.Sprintf("module is larger than %d bytes", e.Limit)
	}
	return fmt.Sprintf("module is larger than %d MiB", e.Limit>>20)
}

func readLimited(r io.Reader, limit int64) ([]byte, error) {
	out, err := io.ReadAll(io.LimitReader(r, limit+1))
	if err == nil && int64(len(out)) > limit {
		return nil, &TooLargeError{limit}
	}
	return out, err
}
