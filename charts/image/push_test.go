package main

import (
	"debug/elf"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestPushUsesDockerLogin(t *testing.T) {
	store := registry.New()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password != "right" {
			w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		store.ServeHTTP(w, r)
	}))
	defer server.Close()
	dir, host := t.TempDir(), server.Listener.Addr().String()
	t.Setenv("DOCKER_CONFIG", dir)
	tag, out := host+"/lab/waypoint:1", filepath.Join(dir, "image.tar")
	push := func(password string) error {
		config := fmt.Appendf(nil, `{"auths": {%q: {"username": "ann", "password": %q}}}`, host, password)
		testutil.NoError(t, os.WriteFile(filepath.Join(dir, "config.json"), config, 0o600))
		binary := writeELFStub(t, elf.EM_X86_64, elf.PT_LOAD)
		return runImageCommand([]string{"-binary", binary, "-tag", tag, "-out", out, "-push"}, "")
	}
	if err := push("wrong"); err == nil || !strings.Contains(err.Error(), "401") {
		t.Errorf("push with a wrong password: error = %v, want 401", err)
	}
	testutil.NoError(t, push("right"))
	login := remote.WithAuthFromKeychain(authn.DefaultKeychain)
	pushed := testutil.Must(remote.Get(testutil.Must(name.NewTag(tag)), login))
	files, _ := readTarArchive(t, testutil.Must(os.ReadFile(out)))
	if _, ok := files[blobPath(pushed.Digest.String())]; !ok {
		t.Errorf("the registry has %s, which is not the image in the archive", pushed.Digest)
	}
}
