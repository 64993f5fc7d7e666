package fetch

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

var emptyModule = []byte("\x00asm\x01\x00\x00\x00")

func tarGzip(t *testing.T, names ...string) []byte {
	t.Helper()
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	w := tar.NewWriter(z)
	for _, n := range names {
		testutil.NoError(t, w.WriteHeader(&tar.Header{Name: n, Size: int64(len(emptyModule)), Mode: 0o644}))
		if _, err := w.Write(emptyModule); err != nil {
			t.Fatal(err)
		}
	}
	if w.Close() != nil || z.Close() != nil {
		t.Fatal("closing the test archive failed")
	}
	return out.Bytes()
}

func fetchModule(s ModuleSource) ([]byte, error) {
	return (&Fetcher{RetryDelay: time.Millisecond}).FetchModule(context.Background(), s)
}

// TestFetchOverHTTP verifies that plain and packed module files are downloaded,
// and that transient server errors are retried.
func TestFetchOverHTTP(t *testing.T) {
	requests := 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests++
		switch r.URL.Path {
		case "/plain":
			_, _ = w.Write(emptyModule)
		case "/packed":
			_, _ = w.Write(tarGzip(t, "x.wasm"))
		case "/later":
			if requests < 3 {
				w.WriteHeader(http.StatusServiceUnavailable)
				return
			}
			_, _ = w.Write(emptyModule)
		case "/page":
			_, _ = io.WriteString(w, "<html>")
		case "/down":
			w.WriteHeader(http.StatusBadGateway)
		default:
			http.NotFound(w, r)
		}
	}))
	defer server.Close()
	sum := sha256.Sum256(emptyModule)
	for path, c := range map[string]struct {
		sha, want string
		requests  int
	}{
		"/plain": {hex.EncodeToString(sum[:]), "", 1}, "/packed": {strings.ToUpper(hex.EncodeToString(sum[:])), "", 1},
		"/later": {"", "", 3},
		"/page":  {"", "not a WebAssembly", 1}, "/down": {"", "status 502", MaxAttempts},
		"/gone":   {"", "status 404", 1},
		"/plain#": {"00", "expected 00", 1},
	} {
		requests = 0
		got, err := fetchModule(ModuleSource{URL: server.URL + path, SHA256: c.sha})
		if requests != c.requests {
			t.Errorf("fetchModule(%s): requests = %d, want %d", path, requests, c.requests)
		}
		if c.want != "" {
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("fetchModule(%s): error = %v, want it to contain %q", path, err, c.want)
			}
			continue
		}
		if err != nil {
			t.Errorf("fetchModule(%s): %v", path, err)
			continue
		}
		if !bytes.Equal(got, emptyModule) {
			t.Errorf("fetchModule(%s): module = %q, want %q", path, got, emptyModule)
		}
	}
	local := filepath.Join(t.TempDir(), "plugin.wasm")
	testutil.NoError(t, os.WriteFile(local, emptyModule, 0o600))
	_, err := fetchModule(ModuleSource{URL: "file://" + local})
	if err == nil || !strings.Contains(err.Error(), "scheme") {
		t.Errorf("fetchModule() of a file: error = %v, want an unsupported scheme", err)
	}
}

// TestFetchFromRegistry verifies that all three plugin image formats can be
// pulled, including from a registry that requires a password.
func TestFetchFromRegistry(t *testing.T) {
	const user, password = "reader", "open"
	testRegistry := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		u, p, _ := r.BasicAuth()
		if (strings.Contains(r.URL.Path, "private") && (u != user || p != password)) ||
			(r.URL.Path == "/v2/" && u == "") {
			w.Header().Set("WWW-Authenticate", "Basic")
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		testRegistry.ServeHTTP(w, r)
	}))
	defer server.Close()
	host := strings.TrimPrefix(server.URL, "http://")
	push := func(to string, form types.MediaType, layers ...v1.Layer) string {
		img, err := mutate.AppendLayers(mutate.MediaType(empty.Image, form), layers...)
		testutil.NoError(t, err)
		ref, err := name.ParseReference(host + "/" + to)
		testutil.NoError(t, err)
		if err := remote.Write(ref, img,
			remote.WithAuth(&authn.Basic{Username: user, Password: password})); err != nil {
			t.Fatal(err)
		}
		d, err := img.Digest()
		testutil.NoError(t, err)
		return d.Hex
	}
	secret := `{"auths": {"https://` + host + `/v1/": {"username": "reader", "password": "open"}}}`
	docker := push("docker:1", types.DockerManifestSchema2, static.NewLayer(tarGzip(t, "README"), types.DockerLayer),
		static.NewLayer(tarGzip(t, "plugin.wasm"), types.DockerLayer))
	push("oci:1", types.OCIManifestSchema1, static.NewLayer(tarGzip(t, "./plugin.wasm"), types.OCILayer))
	push("artifact:1", types.OCIManifestSchema1, static.NewLayer([]byte("{}"),
		"application/vnd.module.wasm.config.v1+json"), static.NewLayer(emptyModule, moduleLayerType))
	push("private:1", types.OCIManifestSchema1, static.NewLayer(tarGzip(t, "plugin.wasm"), types.OCILayer))
	push("empty:1", types.OCIManifestSchema1, static.NewLayer(tarGzip(t, "other"), types.OCILayer))
	for image, c := range map[string]struct{ secret, sha, want string }{
		"docker:1": {secret, docker, ""}, "docker@sha256:" + docker: {secret, "", ""}, "oci:1": {secret, "", ""},
		"artifact:1": {secret, "", ""}, "private:1": {secret, "", ""},
		"private:1?": {"", "", "status 401"}, "docker:1?": {secret, "00", "expected 00"},
		"empty:1": {secret, "", "does not contain plugin.wasm"}, "none:1": {secret, "", "status 404"},
		"oci:1?": {"{", "", "pull secret"},
	} {
		got, err := fetchModule(ModuleSource{URL: "oci://" + host + "/" + image, SHA256: c.sha, PullSecret: c.secret})
		if (c.want == "" && (err != nil || !bytes.Equal(got, emptyModule))) ||
			(c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want))) {
			t.Errorf("fetchModule(%q) = %q, %v, want error %q (the module if empty)", image, got, err, c.want)
		}
	}
}

// zeroReader yields an endless stream of zero bytes.
type zeroReader struct{}

func (zeroReader) Read(p []byte) (int, error) {
	clear(p)
	return len(p), nil
}

// TestOversizedModuleIsRejected verifies that a file that unpacks to more than
// the size limit is not read to its end.
func TestOversizedModuleIsRejected(t *testing.T) {
	// A gzip file may have many members, so one member is repeated. Compressing
	// all the data would exceed the fetch timeout.
	var mebibyte bytes.Buffer
	z := gzip.NewWriter(&mebibyte)
	_, _ = io.CopyN(z, zeroReader{}, 1<<20)
	_ = z.Close()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write(bytes.Repeat(mebibyte.Bytes(), DefaultMaxModuleBytes>>20+1))
	}))
	defer server.Close()
	_, err := fetchModule(ModuleSource{URL: server.URL})
	if err == nil || !strings.Contains(err.Error(), "larger than 256 MiB") {
		t.Error(err)
	}
}

// FuzzUnpack verifies that any downloaded bytes are either rejected or
// unpacked within the size limit.
func FuzzUnpack(f *testing.F) {
	f.Add(emptyModule)
	f.Add([]byte{0x1f, 0x8b, 8})
	f.Add(append(make([]byte, 257), "ustar\x0000-------------------------"...))
	const limit = 2048
	for _, size := range []int{8, limit, limit + 1} {
		var b bytes.Buffer
		compressed := gzip.NewWriter(&b)
		archive := tar.NewWriter(compressed)
		testutil.NoError(f, archive.AddFS(fstest.MapFS{"plugin.wasm": {Data: make([]byte, size)}}))
		testutil.NoError(f, archive.Close())
		testutil.NoError(f, compressed.Close())
		f.Add(b.Bytes())
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if module, err := extractModuleFromArchive(b, limit); err == nil && len(module) > max(limit, len(b)) {
			t.Errorf("the archive was unpacked to %d bytes, want at most %d", len(module), limit)
		}
		if module, err := extractFromLayer(bytes.NewReader(b), limit); err == nil && len(module) > limit {
			t.Errorf("the layer was unpacked to %d bytes, want at most %d", len(module), limit)
		}
	})
}

// TestOversizedLayerIsRejected verifies that a layer larger than the size limit
// is not requested, and that a layer that exceeds the limit when unpacked is
// not read to its end.
func TestOversizedLayerIsRejected(t *testing.T) {
	const long = 300 << 20
	digest := "sha256:" + strings.Repeat("a", 64)
	blobs := 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "/manifests/"):
			w.Header().Set("Content-Type", string(types.OCIManifestSchema1))
			_, _ = fmt.Fprintf(w,
				`{"schemaVersion": 2, "mediaType": %q, "config": {"mediaType": %q, "size": 2, "digest": %q}, "layers": [{"mediaType": %q, "size": %d, "digest": %q}]}`,
				types.OCIManifestSchema1, types.OCIConfigJSON, "sha256:"+strings.Repeat("b", 64),
				moduleLayerType, long, digest)
		case strings.Contains(r.URL.Path, "/blobs/"):
			blobs++
		}
	}))
	defer server.Close()
	if _, err := fetchModule(ModuleSource{
		URL: "oci://" + strings.TrimPrefix(server.URL, "http://") + "/long:1",
	}); !errors.As(err, new(*TooLargeError)) || blobs > 0 {
		t.Errorf("fetchModule() = %v after %d blob requests, want a TooLargeError and none", err, blobs)
	}
	in, out := io.Pipe()
	go func() {
		z, _ := gzip.NewWriterLevel(out, gzip.BestSpeed)
		w := tar.NewWriter(z)
		_ = w.WriteHeader(&tar.Header{Name: "plugin.wasm", Size: long, Mode: 0o644})
		_, err := io.CopyN(w, zeroReader{}, long)
		_ = out.CloseWithError(err) // the reader has stopped by then
	}()
	_, err := extractFromLayer(in, DefaultMaxModuleBytes)
	if _ = in.Close(); !errors.As(err, new(*TooLargeError)) {
		t.Error(err)
	}
}
