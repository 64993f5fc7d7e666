package wasm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// filePluginConfig returns the configuration of a plugin whose module is a file
// in testdata.
func filePluginConfig(t testing.TB, name, config string) *httpv3.Wasm {
	t.Helper()
	packed := testutil.Any(wrapperspb.String(config))
	return &httpv3.Wasm{
		Config: &wasmv3.PluginConfig{
			Name:          "p",
			Configuration: packed,
			Vm: &wasmv3.PluginConfig_VmConfig{VmConfig: &wasmv3.VmConfig{
				Code: &corev3.AsyncDataSource{
					Specifier: &corev3.AsyncDataSource_Local{
						Local: &corev3.DataSource{Specifier: &corev3.DataSource_Filename{Filename: "testdata/" + name}},
					},
				},
			}},
		},
	}
}

// compilePlugin compiles a plugin's filter, and waits until the plugin has
// either started or failed.
func compilePlugin(
	t testing.TB, c filter.ConfigCompiler[filter.HTTPFilter], name string, config proto.Message,
) (filter.HTTPFilter, error) {
	t.Helper()
	for {
		f, err := c.New(name, config)
		var waitErr *pluginNotReadyError
		if a, ok := f.(*noopPluginPlaceholder); ok && a.moduleStillLoading != nil {
			waitErr = &pluginNotReadyError{awaitedResource: a.moduleStillLoading}
		}
		if (waitErr == nil && !errors.As(err, &waitErr)) || !waitErr.awaitedResource.DelaysActivation {
			return f, err
		}
		testutil.WaitFor(t, "the plugin to load", waitErr.awaitedResource.IsDoneLoading)
	}
}

func startPlugin(t testing.TB, config string) (*httpFilter, *testutil.Buffer) {
	t.Helper()
	return startPluginWithLimit(t, config, nil)
}

// startPluginWithLimit is like startPlugin, but sets the proxy's memory limit.
func startPluginWithLimit(t testing.TB, config string, memoryLimit func() int64) (*httpFilter, *testutil.Buffer) {
	t.Helper()
	log := &testutil.Buffer{}
	f, err := compilePlugin(t, NewHTTPCompiler(Options{
		CEL:         cel.NewEnv(nil),
		Stats:       metrics.NewStats(),
		Log:         slog.New(slog.NewTextHandler(log, nil)),
		MemoryLimit: memoryLimit,
	}), "wasm", filePluginConfig(t, "plugin.wasm", config))
	testutil.NoError(t, err)
	return f.(*httpFilter), log
}

// TestPluginActsOnRequestHeaders verifies the actions that a plugin can take on
// request headers. The x-do header selects the action; see testdata/rust.
func TestPluginActsOnRequestHeaders(t *testing.T) {
	f, log := startPlugin(t, "hello")
	for do, want := range map[string]string{
		"greet": "x-greeting: hello", "add": "x-a: 1|x-a: added", "replace": "x-a: replaced", "remove": "",
		"pairs": "x-number: one", "missing": "x-a: 1|x-there: false",
		"property:request.method": "x-property: GET", "property:request.headers.x-a": "x-property: 1",
		"property:source.port": "x-property: 4321",
		"property:plugin_name": "x-property: p", "property:no.such": "x-property: none", "count": "x-count: 0",
		"share:v":                "x-shared: v Err(CasMismatch)",
		"set:gold property:mine": "x-property: gold", "log:hello": "x-a: 1", "unknown": "x-a: 1",
	} {
		x := filtertest.New("GET", "/cart", "x-do: "+do, "x-a: 1")
		if f.Request(x) != filter.Continue {
			t.Errorf("%s: the request does not go on", do)
		}
		f.Finish(x)
		got := ""
		x.Request.Fields.Lines(func(name, value string) bool {
			if name != "x-do" {
				got += "|" + name + ": " + value
			}
			return true
		})
		if !strings.Contains(got, want) || (do == "remove" && got != "") {
			t.Errorf("action %s: result = %s, want %s", do, got, want)
		}
	}
	for _, want := range []string{"wasm log: hello", "no_such_function"} {
		if !strings.Contains(log.String(), want) {
			t.Errorf("the log does not contain %q:\n%s", want, log)
		}
	}
	if notes := strings.Join(f.ConfigWarnings(), ""); !strings.Contains(notes, "no_such_function") {
		t.Errorf("warnings = %q, want one about no_such_function", notes)
	}
	x := filtertest.New("GET", "/cart", "x-do: deny")
	if f.Request(x) != filter.Stop {
		t.Error("Request() did not return Stop, want the request stopped")
	}
	r := x.TakeReply()
	if r.Status != 403 {
		t.Errorf("status = %d, want 403", r.Status)
	}
	if want := "no\n"; r.Body != want {
		t.Errorf("body = %q, want %q", r.Body, want)
	}
	if got, want := strings.Join(r.Headers, " "), "x-by plugin x-by twice"; got != want {
		t.Errorf("headers = %q, want %q", got, want)
	}
}

// readBodyOrError returns the contents of s, or the error message if reading
// fails.
func readBodyOrError(t *testing.T, s filter.BodySource) string {
	t.Helper()
	b := new(bytes.Buffer)
	if _, err := b.ReadFrom(struct{ filter.BodySource }{s}); err != nil {
		return err.Error()
	}
	return b.String()
}

// TestPluginModifiesBodies verifies that a plugin can buffer and change bodies,
// and can send a local reply while a body streams.
func TestPluginModifiesBodies(t *testing.T) {
	f, _ := startPlugin(t, "")
	for do, want := range map[string]string{
		"request-body": "HELLO", "": "hello", "body-denied": "wasm_local_response",
	} {
		x := filtertest.New("POST", "/", "x-do: "+do)
		filtertest.GetFakeCallbacks(x).Body = []byte("hello")
		if f.Request(x) != filter.Continue {
			t.Fatal("the request does not go on")
		}
		if got := readBodyOrError(t, filtertest.GetFakeCallbacks(x).BodySource); got != want {
			t.Errorf("action %q: body = %q, want %q", do, got, want)
		}
	}
	for do, want := range map[string]string{"response-body": "<hello>", "response-pieces": "hello 5 bytes"} {
		x := filtertest.New("GET", "/", "x-do: "+do)
		f.Request(x)
		x.Response = &message.Head{Status: 200}
		x.Response.Fields.Set(header.ContentLength, "5")
		filtertest.GetFakeCallbacks(x).Body = []byte("hello")
		f.Response(x)
		got := readBodyOrError(t, filtertest.GetFakeCallbacks(x).BodySource)
		if got != want || x.Response.Fields.Has(header.ContentLength) {
			t.Errorf("action %q: body = %q, want %q", do, got, want)
		}
	}
}

// TestPropertiesAreReadableInResponseCallbacks verifies that the request's and
// the response's properties are available in both the response headers callback
// and the body callback.
func TestPropertiesAreReadableInResponseCallbacks(t *testing.T) {
	f, _ := startPlugin(t, "")
	x := filtertest.New("GET", "/", "x-a: 1")
	f.Request(x)
	x.Response = &message.Head{Status: 404}
	filtertest.GetFakeCallbacks(x).Body = []byte("hello")
	f.Response(x)
	s := x.PrivateData(f).(*streamContext)
	for _, s.synchronous = range []bool{true, false} {
		s.instance.currentStream = s
		code, _ := s.instance.lookUpProxyWasmProperty([]string{"response", "code"})
		a, _ := s.instance.lookUpProxyWasmProperty([]string{"request", "headers", "x-a"})
		if string(a) != "1" {
			t.Errorf(`in the header callback = %v: x-a = %q, want "1"`, s.synchronous, a)
		}
		if len(code) != 8 || binary.LittleEndian.Uint64(code) != 404 {
			t.Errorf("in the header callback = %v: response code = %v, want 404 in 8 little-endian bytes",
				s.synchronous, code)
		}
	}
}

// TestPluginAddsTrailer verifies that a plugin can add trailers at the end of a
// body.
func TestPluginAddsTrailer(t *testing.T) {
	f, _ := startPlugin(t, "")
	x := filtertest.New("GET", "/", "x-do: trailer")
	f.Request(x)
	x.Response = &message.Head{Status: 200}
	filtertest.GetFakeCallbacks(x).Body = []byte("hello")
	f.Response(x)
	if got := readBodyOrError(t, filtertest.GetFakeCallbacks(x).BodySource); got != "hello" {
		t.Errorf(`body = %q, want "hello"`, got)
	}
	trailers := filtertest.GetFakeCallbacks(x).BodySource.Trailer()
	if trailers == nil {
		t.Fatal("trailers = nil, want the plugin's trailer")
	}
	if v, _ := trailers.Get("x-size"); v != "5" {
		t.Errorf(`x-size trailer = %q, want "5"`, v)
	}
}

// TestPluginFailureIsIsolated verifies that a plugin that panics, loops or
// exhausts its memory ends that request according to its failure
// policy, while other requests continue.
func TestPluginFailureIsIsolated(t *testing.T) {
	// Growing to the default limit takes most of a minute under the race
	// detector.
	f, log := startPluginWithLimit(t, "", mebibytes(256))
	for do, want := range map[string]string{
		"panic": "unreachable", "loop": "exceeded its execution limit", "grow": "exceeded its memory limit",
	} {
		other := filtertest.New("GET", "/", "x-do: response")
		f.Request(other)
		x := filtertest.New("GET", "/", "x-do: "+do)
		if f.Request(x) != filter.Stop || x.TakeReply().Status != 503 {
			t.Errorf("%s: Request() did not reply 503", do)
		}
		other.Response = &message.Head{Status: 200}
		f.Response(other)
		if v, _ := other.Response.Get("x-from"); v != "plugin" {
			t.Errorf(`%s: another request's response has x-from = %q, want "plugin"`, do, v)
		}
		if !strings.Contains(log.String(), want) {
			t.Errorf("%s: log = %s, want it to contain %q", do, log, want)
		}
		f.plugin.lastErrorLogUnix.Store(0)
	}
	f.failOpen = true
	x := filtertest.New("GET", "/", "x-do: panic")
	if f.Request(x) != filter.Continue {
		t.Error("Request() with FAIL_OPEN stopped, want Continue")
	}
	x.Response = &message.Head{Status: 200}
	f.Response(x)
	f.Finish(x)
	tolerated := x.Record.Tolerated
	if tolerated == nil {
		t.Fatal("no tolerated failure was recorded after a trap with FAIL_OPEN")
	}
	if !tolerated.FailedOpen {
		t.Error("FailedOpen = false, want true")
	}
	if !strings.Contains(tolerated.Said, "Wasm plugin") {
		t.Errorf(`failure message = %q, want it to contain "Wasm plugin"`, tolerated.Said)
	}
}

func TestInvalidPluginIsRejected(t *testing.T) {
	_, err := compilePlugin(t, NewHTTPCompiler(Options{}), "wasm", filePluginConfig(t, "plugin.wasm", "refuse"))
	if err == nil || !strings.Contains(err.Error(), "rejected its configuration") {
		t.Error(err)
	}
	_, err = compilePlugin(t, NewHTTPCompiler(Options{}), "wasm", filePluginConfig(t, "rust/src/lib.rs", ""))
	if err == nil || !strings.Contains(err.Error(), "not a WebAssembly") {
		t.Error(err)
	}
}

// TestTickCallbackRuns verifies that a plugin's timer calls proxy_on_tick.
func TestTickCallbackRuns(t *testing.T) {
	f, _ := startPlugin(t, "tick")
	testutil.WaitFor(t, "a tick of the plugin's timer", func() bool {
		x := filtertest.New("GET", "/", "x-do: ticks")
		f.Request(x)
		v, _ := x.Request.Get("x-ticks")
		return v == "true"
	})
}

// BenchmarkPlugin measures a Rust plugin that reads one request header and adds
// another.
func BenchmarkPlugin(b *testing.B) {
	defer debug.SetGCPercent(debug.SetGCPercent(800)) // a waypoint collects garbage as rarely
	f, _ := startPlugin(b, "")
	x := filtertest.New("GET", "/", "x-do: add", "x-a: 1")
	b.ReportAllocs()
	for b.Loop() {
		x.Request.Fields.DelByName("x-a")
		f.Request(x)
		f.Finish(x)
		filtertest.GetFakeCallbacks(x).EndRequest()
	}
}

// FuzzPairs verifies that decodeHeaderPairs rejects its input or reads it
// within bounds, and that a decoded list survives a round trip.
func FuzzPairs(f *testing.F) {
	writePairs := func(list [][2]string) []byte {
		var all [][2][]byte
		for _, p := range list {
			all = append(all, [2][]byte{[]byte(p[0]), []byte(p[1])})
		}
		return cel.Pairs(all)
	}
	f.Add(writePairs([][2]string{{"a", "b"}, {"", ""}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		list, ok := decodeHeaderPairs(b)
		if !ok {
			return
		}
		again, ok := decodeHeaderPairs(writePairs(list))
		if !ok || !slices.Equal(list, again) {
			t.Errorf("decoded pairs = %q, want %q", again, list)
		}
	})
}
