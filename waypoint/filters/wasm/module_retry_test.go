package wasm

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/fetch"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// emptyModule can be downloaded, but is not a Proxy-Wasm module.
const (
	emptyModule      = "\x00asm\x01\x00\x00\x00"
	emptyModuleError = "no code section"
)

type registryResponse struct {
	status int
	body   string
}

// A retriedPlugin is a plugin whose downloads are retried without a delay. Its
// registry responds only when the test tells it to.
type retriedPlugin struct {
	t         *testing.T
	manager   *pluginManager
	config    *httpv3.Wasm
	responses chan registryResponse
	// err is the result of the last compilation. As in a filter chain, it keeps
	// the retries going.
	err error
}

func newRetriedPlugin(t *testing.T, o Options) *retriedPlugin {
	p := &retriedPlugin{t: t, responses: make(chan registryResponse)}
	registry := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		select {
		case response := <-p.responses:
			w.WriteHeader(response.status)
			_, _ = w.Write([]byte(response.body))
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(registry.Close)
	p.manager = newPluginManager(o)
	p.manager.fetchRetryDelay = time.Nanosecond
	p.manager.Fetcher.RetryDelay = time.Nanosecond
	p.config = remotePluginConfig(t, registry.URL, "corrected")
	return p
}

func (p *retriedPlugin) compile() {
	_, p.err = p.manager.httpFilterCompiler().New("ext", p.config)
}

// failAttempt makes an attempt to load the module end with the given response.
func (p *retriedPlugin) failAttempt(response registryResponse) {
	p.compile()
	// The last of these requests belongs to a later attempt, which starts only
	// after the result is stored.
	for range fetch.MaxAttempts + 1 {
		p.responses <- response
	}
	p.compile()
}

// checkError checks the plugin's error, and whether it lets a previous version serve.
func (p *retriedPlugin) checkError(want string, wantHeld bool) {
	p.t.Helper()
	if p.err == nil || !strings.Contains(p.err.Error(), want) {
		p.t.Errorf("error = %v, want %q", p.err, want)
	}
	_, failsClosed := errors.AsType[*filter.ModuleError](p.err)
	if isHeld := !failsClosed; isHeld != wantHeld {
		p.t.Errorf("the previous version may serve: %t, want %t", isHeld, wantHeld)
	}
}

func TestFailedRetryKeepsPreviousVersion(t *testing.T) {
	const maxBytes = 100
	for _, c := range []struct {
		name     string
		response registryResponse
	}{
		{"status 404", registryResponse{status: http.StatusNotFound}},
		{"status 403", registryResponse{status: http.StatusForbidden}},
		{"status 429", registryResponse{status: http.StatusTooManyRequests}},
		{"status 503", registryResponse{status: http.StatusServiceUnavailable}},
		{"error page", registryResponse{http.StatusOK, "<html>"}},
		{"wrong checksum", registryResponse{http.StatusOK, emptyModule + "\x00"}},
		{"size limit", registryResponse{http.StatusOK, strings.Repeat(emptyModule, maxBytes)}},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := newRetriedPlugin(t, Options{Fetcher: &fetch.Fetcher{MaxModuleBytes: maxBytes}})
			if c.name == "wrong checksum" {
				remote := p.config.GetConfig().GetVmConfig().GetCode().GetRemote()
				remote.Sha256 = fmt.Sprintf("%x", sha256.Sum256([]byte(emptyModule)))
			}
			// A module that was never fetched fails closed.
			p.failAttempt(c.response)
			p.checkError("failed to fetch the module", false)

			p.failAttempt(registryResponse{http.StatusOK, emptyModule})
			p.checkError(emptyModuleError, true)
			p.failAttempt(c.response)
			p.checkError(emptyModuleError, true)
		})
	}
}

func TestFailedRetryOfOversizedModuleKeepsPreviousVersion(t *testing.T) {
	const memoryLimit = 1 << 10
	p := newRetriedPlugin(t, Options{MemoryLimit: func() int64 { return memoryLimit }})
	p.failAttempt(registryResponse{http.StatusOK, strings.Repeat(emptyModule, memoryLimit)})
	p.checkError("memory limit", true)
	p.failAttempt(registryResponse{status: http.StatusNotFound})
	p.checkError("memory limit", true)
}

func TestFailedFetchWithRotatedSecretKeepsPreviousVersion(t *testing.T) {
	secrets := &Secrets{}
	p := newRetriedPlugin(t, Options{PullSecrets: secrets})
	setSecret := func(secret string) {
		p.config.GetConfig().GetVmConfig().EnvironmentVariables = &wasmv3.EnvironmentVariables{
			KeyValues: map[string]string{pullSecretEnv: secrets.store(secret)},
		}
	}
	setSecret("first")
	p.failAttempt(registryResponse{http.StatusOK, emptyModule})
	for _, secret := range []string{"second", "third"} {
		setSecret(secret)
		p.compile()
		runtime.GC() // the hold must outlive the fetch with the previous secret
		waitErr, ok := errors.AsType[*pluginNotReadyError](p.err)
		if !ok {
			t.Fatalf("error = %v, want a fetch in progress", p.err)
		}
		// The earlier fetch may take some of the responses.
		for !waitErr.awaitedResource.IsDoneLoading() {
			p.responses <- registryResponse{status: http.StatusForbidden}
		}
		p.compile()
		p.checkError(emptyModuleError, true)
	}
}

func TestCorrectedModuleLoadsAfterFailedRetry(t *testing.T) {
	module, err := os.ReadFile("testdata/plugin.wasm")
	testutil.NoError(t, err)
	p := newRetriedPlugin(t, Options{})
	p.failAttempt(registryResponse{http.StatusOK, emptyModule})
	p.failAttempt(registryResponse{status: http.StatusNotFound})
	p.checkError(emptyModuleError, true)
	waitErr, ok := errors.AsType[*pluginNotReadyError](p.err)
	if !ok {
		t.Fatalf("error = %v, want one that makes the chain wait for a retry", p.err)
	}

	p.responses <- registryResponse{http.StatusOK, string(module)}
	testutil.WaitFor(t, "the corrected module", waitErr.awaitedResource.IsDoneLoading)
	f, err := compilePlugin(t, p.manager.httpFilterCompiler(), "ext", p.config)
	testutil.NoError(t, err)
	runtime.KeepAlive(p) // p.err keeps the module loaded
	if got := requestGreetingHeader(f); got != "corrected" {
		t.Errorf(`greeting = %q, want "corrected"`, got)
	}
}
