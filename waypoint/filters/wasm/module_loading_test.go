package wasm

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/wasm/fetch"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// remotePluginConfig returns the configuration of a plugin whose module is
// fetched from url.
func remotePluginConfig(t *testing.T, url, config string) *httpv3.Wasm {
	t.Helper()
	c := filePluginConfig(t, "", config)
	c.Config.GetVmConfig().Code = &corev3.AsyncDataSource{
		Specifier: &corev3.AsyncDataSource_Remote{Remote: &corev3.RemoteDataSource{
			HttpUri: &corev3.HttpUri{Uri: url},
			Sha256:  "nil",
		}},
	}
	return c
}

func requestGreetingHeader(f filter.HTTPFilter) string {
	x := filtertest.New("GET", "/", "x-do: greet")
	f.Request(x)
	v, _ := x.Request.Get("x-greeting")
	return v
}

// TestPluginConfigChangeDoesNotRefetchModule verifies that a module in use is
// not fetched again when the plugin's configuration changes, and that a new
// pull secret is tried immediately.
func TestPluginConfigChangeDoesNotRefetchModule(t *testing.T) {
	module, err := os.ReadFile("testdata/plugin.wasm")
	testutil.NoError(t, err)
	var unavailable, stalled atomic.Bool
	testEnded := make(chan struct{})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if stalled.Load() {
			<-testEnded
		}
		if unavailable.Load() || r.URL.Path == "/private" {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		_, _ = w.Write(module)
	}))
	defer server.Close()
	defer close(testEnded)
	secrets := &Secrets{}
	c := NewHTTPCompiler(Options{PullSecrets: secrets})
	first, err := compilePlugin(t, c, "ext", remotePluginConfig(t, server.URL, "one"))
	testutil.NoError(t, err)
	unavailable.Store(true)
	for range 3 { // collect anything unreferenced
		runtime.GC()
	}
	if next, err := compilePlugin(t, c, "ext", remotePluginConfig(t, server.URL, "two")); err != nil {
		t.Errorf("compiling a second config: error = %v, want both plugins to keep their own greeting", err)
	} else if requestGreetingHeader(next) != "two" {
		t.Errorf(`greeting of the second plugin = %q, want "two"`, requestGreetingHeader(next))
	} else if requestGreetingHeader(first) != "one" {
		t.Errorf(`greeting of the first plugin = %q, want "one"`, requestGreetingHeader(first))
	}
	with := func(secret string) *httpv3.Wasm {
		p := remotePluginConfig(t, server.URL+"/private", "")
		p.Config.GetVmConfig().EnvironmentVariables = &wasmv3.EnvironmentVariables{
			KeyValues: map[string]string{pullSecretEnv: secrets.store(secret)},
		}
		return p
	}
	_, err = compilePlugin(t, c, "private", with("old"))
	var waits *pluginNotReadyError
	if !errors.As(err, &waits) || waits.awaitedResource.DelaysActivation {
		t.Fatal(err)
	}
	stalled.Store(true) // otherwise the new fetch could fail before New returns
	if _, err := c.New("private", with("new")); !errors.As(err, &waits) ||
		!waits.awaitedResource.DelaysActivation {
		t.Errorf("with a new secret, got %v, want a fetch in progress", err)
	}
}

// TestChainWaitsForEachModuleVersion verifies that a filter chain waits for a
// plugin's Wasm module to load, including after an update to a new version. If
// the module cannot be fetched, the failure policy applies and the fetch is
// retried.
func TestChainWaitsForEachModuleVersion(t *testing.T) {
	module, err := os.ReadFile("testdata/plugin.wasm")
	testutil.NoError(t, err)
	open := make(chan struct{})
	var available atomic.Bool
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/slow":
			<-open
		case r.URL.Path == "/later" && !available.Load():
			w.WriteHeader(http.StatusNotFound)
			return
		}
		_, _ = w.Write(module)
	}))
	defer server.Close()
	log := &testutil.Buffer{}
	var changes atomic.Int32
	pm := newPluginManager(Options{
		OnRecompileNeeded: func() { changes.Add(1) },
		Log:               slog.New(slog.NewTextHandler(log, nil)),
	})
	pm.fetchRetryDelay = 10 * time.Millisecond
	c := pm.httpFilterCompiler()

	first, err := compilePlugin(t, c, "ext", remotePluginConfig(t, server.URL+"/first", "one"))
	if err != nil || requestGreetingHeader(first) != "one" {
		t.Fatal(err)
	}
	if again, err := compilePlugin(t, c, "ext", remotePluginConfig(t, server.URL+"/first", "two")); err != nil ||
		requestGreetingHeader(again) != "two" {
		t.Errorf(`compiling a second config of the module: error = %v, want the greeting "two"`, err)
	}
	next, err := c.New("ext", remotePluginConfig(t, server.URL+"/slow", "three"))
	fetching, ok := errors.AsType[*pluginNotReadyError](err)
	if !ok {
		t.Fatalf("got %v, %v while the module is being fetched, want an error that makes the chain wait", next, err)
	}
	waits := fetching.awaitedResource
	if !waits.DelaysActivation || waits.IsDoneLoading() {
		t.Errorf("awaited resource = %+v, want it still loading and delaying the config", waits)
	}
	close(open)
	testutil.WaitFor(t, "the new version", waits.IsDoneLoading)
	next, err = compilePlugin(t, c, "ext", remotePluginConfig(t, server.URL+"/slow", "three"))
	if err != nil || requestGreetingHeader(next) != "three" {
		t.Error(err)
	}

	_, err = compilePlugin(t, c, "other", remotePluginConfig(t, server.URL+"/later", ""))
	var fetchErr *pluginNotReadyError
	if !errors.As(err, &fetchErr) || !strings.Contains(err.Error(), "status 404") {
		t.Fatal(err)
	} else if fetchErr.awaitedResource.DelaysActivation {
		t.Fatalf("the failed download delays activation: %v", err)
	}
	optional := remotePluginConfig(t, server.URL+"/later", "")
	optional.Config.FailurePolicy = wasmv3.FailurePolicy_FAIL_OPEN
	if f, err := c.New("other", optional); err != nil || f.Request(filtertest.New("GET", "/")) != filter.Continue {
		t.Errorf("New() with FAIL_OPEN = %v, want a filter that lets requests continue", err)
	}
	available.Store(true)
	testutil.WaitFor(t, "the module is there in the end", fetchErr.awaitedResource.IsDoneLoading)
	if f, err := compilePlugin(t, c, "other", remotePluginConfig(t, server.URL+"/later", "late")); err != nil ||
		requestGreetingHeader(f) != "late" {
		t.Error(err)
	}
	if !strings.Contains(log.String(), "plugin=p url="+server.URL+"/later") || changes.Load() == 0 {
		t.Errorf("got %d changes with log %s, want a change and the module's URL logged", changes.Load(), log)
	}
}

// TestOnlyLatestTagIsPulledAgain verifies that by default only an image tagged
// "latest" is pulled again when its WasmPlugin changes.
func TestOnlyLatestTagIsPulledAgain(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	host, pm := server.Listener.Addr().String(), newPluginManager(Options{})
	for _, c := range []struct {
		url, policy string
		wantPull    bool
	}{
		{"http://" + host + "/a.wasm", "", false}, {"http://" + host + "/a.wasm", "Always", true},
		{"oci://" + host + "/a:1", "", false}, {"oci://" + host + "/a:latest", "", true},
		{"oci://" + host + "/a:latest", "IfNotPresent", false},
		{"oci://" + host + "/a@sha256:" + strings.Repeat("0", 64), "Always", false},
	} {
		code := remotePluginConfig(t, c.url, "").GetConfig().GetVmConfig().GetCode()
		load := func(version string) *moduleLoadState {
			return pm.loadModule("p", fetch.ModuleSource{URL: c.url}, nil,
				&wasmv3.VmConfig{
					Code: code,
					EnvironmentVariables: &wasmv3.EnvironmentVariables{
						KeyValues: map[string]string{
							agentEnvPrefix + "WASM_IMAGE_PULL_POLICY":       c.policy,
							agentEnvPrefix + "WASM_PLUGIN_RESOURCE_VERSION": version,
						},
					},
				})
		}
		if got := load("1") != load("2"); got != c.wantPull {
			t.Errorf("%s with policy %q: pulled again = %t, want %t", c.url, c.policy, got, c.wantPull)
		}
	}
}

func TestLogOmitsCredentials(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	host, log := server.Listener.Addr().String(), &testutil.Buffer{}
	c := NewHTTPCompiler(Options{Log: slog.New(slog.NewTextHandler(log, nil))})
	_, _ = compilePlugin(t, c, "wasm",
		remotePluginConfig(t, "http://user:made-up@"+host+"/a.wasm?signature=made-up", ""))
	if got := log.String(); strings.Contains(got, "made-up") || !strings.Contains(got, "url=http://"+host+"/a.wasm ") {
		t.Errorf("the log has credentials or lacks the URL: %s", got)
	}
}

// TestAgentVariablesDoNotRestartPlugin verifies that a plugin keeps its instances
// if its resource changes but its module and configuration do not.
func TestAgentVariablesDoNotRestartPlugin(t *testing.T) {
	var fetches atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fetches.Add(1)
		http.ServeFile(w, r, "testdata/plugin.wasm")
	}))
	defer server.Close()
	for policy, wantFetches := range map[string]int32{"IfNotPresent": 1, "Always": 3} {
		fetches.Store(0)
		secrets := &Secrets{}
		c := NewHTTPCompiler(Options{PullSecrets: secrets})
		compile := func(config, version, secret string) filter.HTTPFilter {
			p := remotePluginConfig(t, server.URL, config)
			p.Config.GetVmConfig().EnvironmentVariables = &wasmv3.EnvironmentVariables{KeyValues: map[string]string{
				agentEnvPrefix + "WASM_IMAGE_PULL_POLICY":       policy,
				agentEnvPrefix + "WASM_PLUGIN_RESOURCE_VERSION": version,
				pullSecretEnv: secrets.store(secret),
			}}
			f, err := compilePlugin(t, c, "ext", p)
			testutil.NoError(t, err)
			runtime.GC()
			return f
		}
		first := compile("one", "1", "old")
		if compile("one", "1", "new") != first || compile("one", "2", "new") != first {
			t.Errorf("%s: a new secret or resource version restarted the plugin, want it kept", policy)
		}
		if got := requestGreetingHeader(compile("two", "3", "newer")); got != "two" {
			t.Errorf("%s: the greeting is %q after a new configuration, want two", policy, got)
		}
		if got := fetches.Load(); got != wantFetches {
			t.Errorf("%s: the module was fetched %d times, want %d", policy, got, wantFetches)
		}
		runtime.KeepAlive(first)
	}
}
