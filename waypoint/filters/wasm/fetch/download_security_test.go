package fetch

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestLayerDigestIsVerified verifies that a registry cannot replace the layer
// of an image that is pinned by its digest.
func TestLayerDigestIsVerified(t *testing.T) {
	for mediaType, layer := range map[types.MediaType][]byte{
		types.OCILayer:  tarGzip(t, "plugin.wasm"),
		moduleLayerType: emptyModule,
	} {
		manifest := fmt.Sprintf(`{"schemaVersion": 2, "config": {"mediaType": %q, "size": 2, "digest": "sha256:%x"},
			"layers": [{"mediaType": %q, "size": %d, "digest": "sha256:%x"}]}`,
			types.OCIConfigJSON, sha256.Sum256([]byte("{}")), mediaType, len(layer), sha256.Sum256(layer))
		for _, tampered := range []bool{false, true} {
			blob := bytes.Clone(layer)
			if tampered {
				// In gzip, this is the modification time, so the layer stays
				// valid.
				blob[7]++
			}
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", string(types.OCIManifestSchema1))
				if strings.Contains(r.URL.Path, "/blobs/") {
					_, _ = w.Write(blob)
				} else {
					_, _ = w.Write([]byte(manifest))
				}
			}))
			_, err := fetchModule(ModuleSource{
				URL: fmt.Sprintf("oci://%s/a@sha256:%x", server.Listener.Addr(), sha256.Sum256([]byte(manifest))),
			})
			if (err != nil) != tampered || (tampered && !strings.Contains(err.Error(), "checksum")) {
				t.Errorf("%s, tampered = %t: got error %v, want a checksum error only if tampered",
					mediaType, tampered, err)
			}
			server.Close()
		}
	}
}

func TestErrorsOmitCredentials(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/redirect" {
			http.Redirect(w, r, "/abort?token=made-up", http.StatusFound)
			return
		}
		panic(http.ErrAbortHandler)
	}))
	defer server.Close()
	for _, path := range []string{"/abort?signature=made-up", "/redirect", `/abort?a="b"&c=made-up`} {
		_, err := fetchModule(ModuleSource{URL: "http://made-up:made-up@" + server.Listener.Addr().String() + path})
		if err == nil {
			t.Errorf("fetching %s: got no error, want one", path)
			continue
		}
		if strings.Contains(err.Error(), "made-up") {
			t.Errorf("fetching %s: error %q reveals the credentials", path, err)
		}
		if !strings.Contains(err.Error(), "/abort") {
			t.Errorf("fetching %s: error = %q, want it to name /abort", path, err)
		}
	}
}

func TestCredentialsAreChosenDeterministically(t *testing.T) {
	keys, err := newKeychain(`{"credsStore": "must-not-run", "auths": {
		"registry.example": {"username": "host"}, "registry.example/team": {"username": "team"},
		"https://legacy.example/v2/": {"username": "v2"}, "https://legacy.example/v1/": {"username": "v1"},
		"https://index.docker.io/v1/": {"auth": "aHViOm1hZGUtdXA="}}}`)
	testutil.NoError(t, err)
	for image, want := range map[string]string{
		"registry.example/plugin": "host", "registry.example/team/plugin": "team", "registry.example/teams": "host",
		"legacy.example/plugin": "v1", "docker.io/a/plugin": "hub", "other.example/plugin": "",
	} {
		repository, err := name.NewRepository(image)
		testutil.NoError(t, err)
		for range 20 {
			auth, err := keys.Resolve(repository)
			testutil.NoError(t, err)
			if got, _ := auth.Authorization(); got.Username != want {
				t.Fatalf("%s: got user %q, want %q", image, got.Username, want)
			}
		}
	}
}

func TestFetcherEnforcesBlockedRangesAndSize(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write(emptyModule)
	}))
	defer server.Close()
	for _, c := range []struct {
		fetcher Fetcher
		want    any
	}{
		{Fetcher{BlockedRanges: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}, new(*forbiddenAddressError)},
		{Fetcher{MaxModuleBytes: int64(len(emptyModule)) - 1}, new(*TooLargeError)},
		{
			Fetcher{
				MaxModuleBytes: int64(len(emptyModule)),
				BlockedRanges:  []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
			}, nil,
		},
	} {
		c.fetcher.RetryDelay = time.Millisecond
		_, err := c.fetcher.FetchModule(t.Context(), ModuleSource{URL: server.URL})
		if (c.want == nil && err != nil) || (c.want != nil && !errors.As(err, c.want)) {
			t.Errorf("%+v: got error %v, want %T", c.fetcher, err, c.want)
		}
	}
}
