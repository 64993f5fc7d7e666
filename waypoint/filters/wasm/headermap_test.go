package wasm

import (
	"slices"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/telemetry/cel"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
)

// pluginSettingHeader returns a plugin that passes a request header to the host
// function with the given import index, and ignores the result.
func pluginSettingHeader(t *testing.T, function byte, name, value string) *httpFilter {
	t.Helper()
	if function == setHeadersImportIndex {
		pairs := string(cel.Pairs([][2][]byte{{[]byte(name), []byte(value)}}))
		return minimalPlugin(t, pairs, bytecodeCallingHostFunc(function, mapRequestHeaders, 0, len(pairs)))
	}
	return minimalPlugin(t, name+value,
		bytecodeCallingHostFunc(function, mapRequestHeaders, 0, len(name), len(name), len(value)))
}

// TestTrapAfterFailedChangeDoesNotFailOpen covers the SDKs that trap when a host
// function fails.
func TestTrapAfterFailedChangeDoesNotFailOpen(t *testing.T) {
	const unreachable = 0x00
	call := bytecodeCallingHostFunc(replaceHeaderImportIndex, mapRequestHeaders, 0, len("x-user"), len("x-user"), len("eve\n"))
	f := minimalPlugin(t, "x-user"+"eve\n", append(call, unreachable))
	f.failOpen = true
	x := filtertest.New("GET", "/", "x-user: admin")
	if f.Request(x) != filter.Stop || x.TakeReply().Status != 503 {
		t.Error("the request continues, want 503")
	}
}

// TestTrapAfterChangeOverLimitDoesNotFailOpen covers a header that is valid, but
// for which the proxy has no memory.
func TestTrapAfterChangeOverLimitDoesNotFailOpen(t *testing.T) {
	const unreachable = 0x00
	const name = "x-user"
	value := strings.Repeat("a", 8000)
	call := bytecodeCallingHostFunc(replaceHeaderImportIndex, mapRequestHeaders, 0, len(name), len(name), len(value))
	calls := slices.Repeat(call, 5) // the first 32 KiB need no memory from the budget
	f := minimalPlugin(t, name+value, append(calls, unreachable))
	f.failOpen = true
	x := filtertest.New("GET", "/", "x-user: admin")
	filtertest.GetFakeCallbacks(x).OutOfMemory = true
	if f.Request(x) != filter.Stop || x.TakeReply().Status != 503 {
		t.Error("the request continues, want 503")
	}
}

func TestMalformedHeaderListFailsRequest(t *testing.T) {
	f := minimalPlugin(t, "\x09\x00\x00\x00", bytecodeCallingHostFunc(setHeadersImportIndex, mapRequestHeaders, 0, 4))
	x := filtertest.New("GET", "/", "x-user: admin")
	if f.Request(x) != filter.Stop || x.TakeReply().Status != 503 {
		t.Error("the request continues, want 503")
	}
}

// TestFailedChangeFailsRequest verifies that a request does
// not continue with a header, path, host or method that a plugin meant to replace.
func TestFailedChangeFailsRequest(t *testing.T) {
	for _, function := range []byte{replaceHeaderImportIndex, setHeadersImportIndex, addHeaderImportIndex} {
		for _, name := range []string{":path", ":authority", "host", ":method", "x-user"} {
			x := filtertest.New("GET", "/")
			if pluginSettingHeader(t, function, name, "/eve\n").Request(x) != filter.Stop {
				t.Fatalf("function %d, %s: the request continues, want it stopped", function, name)
			}
			if r := x.TakeReply(); r.Status != 503 || !strings.HasSuffix(r.Reason, "it set an invalid "+name) {
				t.Errorf("function %d, %s: reply = %+v, want 503 with the header's name", function, name, r)
			}
		}
	}
}

// TestPseudoHeaderWithNothingToReplace verifies that a request continues if a
// plugin writes back an unusual value, or sets a pseudo-header that requests lack.
func TestPseudoHeaderWithNothingToReplace(t *testing.T) {
	for name, value := range map[string]string{":scheme": "ws", ":status": "200", ":other": "a"} {
		x := filtertest.New("GET", "/")
		x.Request.Scheme = "ws"
		if pluginSettingHeader(t, replaceHeaderImportIndex, name, value).Request(x) != filter.Continue {
			t.Errorf("%s: Request() replied %+v, want Continue", name, x.TakeReply())
		}
	}
}

// TestAddedLineIsJoined verifies that a plugin that adds to a header and reads it
// again does not get only the client's line.
func TestAddedLineIsJoined(t *testing.T) {
	x := filtertest.New("GET", "/", "x-forwarded-for: 198.51.100.1")
	pluginSettingHeader(t, addHeaderImportIndex, "x-forwarded-for", "192.0.2.9").Request(x)
	if got, _ := x.Request.Fields.Get("x-forwarded-for"); got != "198.51.100.1,192.0.2.9" {
		t.Errorf("first line of x-forwarded-for = %q, want both addresses", got)
	}
}
