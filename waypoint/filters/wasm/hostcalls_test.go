package wasm

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
)

// These are the indexes of the functions that minimalPlugin imports.
const (
	addHeaderImportIndex     = iota // map, name, name length, value, value length
	getRandomImportIndex            // address, length
	replaceHeaderImportIndex        // like addHeaderImportIndex
	setHeadersImportIndex           // map, pairs, pairs length
)

// bytecodeCallingHostFunc returns Wasm code that calls an imported function and
// drops the result. The arguments must be below 8,192.
func bytecodeCallingHostFunc(function byte, args ...int) (code []byte) {
	for _, a := range args {
		code = append(code, 0x41, byte(a&0x7f|0x80), byte(a>>7))
	}
	return append(code, 0x10, function, 0x1a)
}

func infiniteLoopCode(code []byte) []byte {
	return slices.Concat([]byte{0x03, 0x40}, code, []byte{0x0c, 0, 0x0b})
}

// minimalPlugin returns a plugin that runs code for each request. Its memory
// starts with data.
func minimalPlugin(t *testing.T, data string, code []byte) *httpFilter {
	t.Helper()
	sized := func(s string) string { return string(binary.AppendUvarint(nil, uint64(len(s)))) + s }
	module := "\x00asm\x01\x00\x00\x00" +
		"\x01" + sized("\x04"+"\x60\x05\x7f\x7f\x7f\x7f\x7f\x01\x7f"+"\x60\x02\x7f\x7f\x01\x7f"+"\x60\x01\x7f\x01\x7f"+
		"\x60\x03\x7f\x7f\x7f\x01\x7f") +
		"\x02" + sized("\x04"+sized("env")+sized("proxy_add_header_map_value")+"\x00\x00"+
		sized("wasi_snapshot_preview1")+sized("random_get")+"\x00\x01"+
		sized("env")+sized("proxy_replace_header_map_value")+"\x00\x00"+
		sized("env")+sized("proxy_set_header_map_pairs")+"\x00\x03") +
		"\x03" + sized("\x02\x02\x03") +
		"\x05" + sized("\x01\x00\x01") +
		"\x07" + sized("\x04"+sized("memory")+"\x02\x00"+sized("malloc")+"\x00\x04"+sized("proxy_abi_version_0_2_1")+
		"\x00\x04"+sized("proxy_on_request_headers")+"\x00\x05") +
		"\x0a" + sized("\x02"+sized("\x00\x41\x00\x0b")+sized("\x00"+string(code)+"\x41\x00\x0b")) +
		"\x0b" + sized("\x01\x00\x41\x00\x0b"+sized(data))
	c := filePluginConfig(t, "", "")
	c.GetConfig().GetVmConfig().GetCode().GetLocal().Specifier = &corev3.DataSource_InlineBytes{
		InlineBytes: []byte(module),
	}
	f, err := compilePlugin(t, NewHTTPCompiler(Options{CEL: cel.NewEnv(nil), Stats: metrics.NewStats()}), "wasm", c)
	testutil.NoError(t, err)
	return f.(*httpFilter)
}

// TestHostCallLoopsAreLimited verifies that a request fails if its plugin calls
// host functions in an infinite loop. Without a limit, such a loop would make
// the proxy retain more and more memory.
func TestHostCallLoopsAreLimited(t *testing.T) {
	for name, code := range map[string][]byte{
		"long headers":  bytecodeCallingHostFunc(addHeaderImportIndex, mapRequestHeaders, 0, 1, 0, 8000),
		"short headers": bytecodeCallingHostFunc(addHeaderImportIndex, mapRequestHeaders, 0, 1, 0, 1),
		"random bytes":  bytecodeCallingHostFunc(getRandomImportIndex, 0, 8000),
	} {
		x := filtertest.New("GET", "/")
		if minimalPlugin(t, strings.Repeat("x", 8000), infiniteLoopCode(code)).Request(x) != filter.Stop {
			t.Fatalf("%s: Request() did not return Stop, want the request stopped", name)
		}
		if r := x.TakeReply(); r.Status != 503 || !strings.Contains(r.Reason, "too many host calls") {
			t.Errorf(`%s: reply = %+v, want 503 for "too many host calls"`, name, r)
		}
	}
}

// TestByteCopyLimitResetsForEachPluginCallback verifies that the limit on the
// bytes that host functions copy for a plugin is reset for each callback. A
// plugin that copies many bytes for every request must keep running.
func TestByteCopyLimitResetsForEachPluginCallback(t *testing.T) {
	f := minimalPlugin(t, "", bytecodeCallingHostFunc(getRandomImportIndex, 0, 8000))
	for i := range 2 * maxCallbackCopyBytes / 8000 {
		x := filtertest.New("GET", "/")
		if f.Request(x) != filter.Continue {
			t.Fatalf("request %d: Request() replied %+v, want Continue", i, x.TakeReply())
		}
		f.Finish(x)
	}
}

// TestRandomBytesDifferBetweenInstances verifies that two instances get
// different random bytes, because plugins generate nonces and session IDs from
// them.
func TestRandomBytesDifferBetweenInstances(t *testing.T) {
	draw := func() string {
		f := minimalPlugin(t, "", bytecodeCallingHostFunc(getRandomImportIndex, 0, 16))
		f.Request(filtertest.New("GET", "/"))
		b, _ := (*f.plugin.instances.Load())[0].memory.Read(0, 16)
		return string(b)
	}
	if a, b := draw(), draw(); a == b {
		t.Errorf("two instances drew the same random bytes %x, want different ones", a)
	}
}

// TestLineBreakInHostIsRejected verifies that a plugin cannot inject a line
// break into the headers through the host header.
func TestLineBreakInHostIsRejected(t *testing.T) {
	x := filtertest.New("GET", "/")
	minimalPlugin(t, "hosta\r\nb", bytecodeCallingHostFunc(addHeaderImportIndex, mapRequestHeaders, 0, 4, 4, 4)).Request(x)
	if x.Request.Authority != "shop.example" {
		t.Errorf("authority = %q, want shop.example unchanged", x.Request.Authority)
	}
}

// TestOutOfBoundsArgumentsAreRejected verifies that a byte range outside the
// plugin's memory is rejected before a host function runs.
func TestOutOfBoundsArgumentsAreRejected(t *testing.T) {
	in := lockSoleInstance(t, minimalPlugin(t, "", nil))
	defer in.unlock()
	const size, upper = 1 << 16, 7 << 32
	f := hostFunctions()["proxy_log"]
	for span, want := range map[[2]uint64]bool{
		{0, size}: true, {size, 0}: true, {upper, upper + 1}: true, {1, size}: false, {1<<32 - 1, 2}: false,
	} {
		if got := f.validateArgs(in, []uint64{0, span[0], span[1]}); got != want {
			t.Errorf("validateArgs() for %d bytes at %d = %t, want %v", span[1], span[0], got, want)
		}
	}
}
