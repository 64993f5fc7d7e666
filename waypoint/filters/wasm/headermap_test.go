package wasm

import (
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

// TestFailedReplacementRemovesHeader verifies that the client's value does not
// stay if a plugin tries to replace it with an invalid one.
func TestFailedReplacementRemovesHeader(t *testing.T) {
	for _, c := range []struct {
		name     string
		function byte
		want     string
	}{
		{"replace", replaceHeaderImportIndex, ""},
		{"set all", setHeadersImportIndex, ""},
		{"add", addHeaderImportIndex, "admin,root"}, // the plugin meant to keep them
	} {
		x := filtertest.New("GET", "/", "x-user: admin", "x-user: root")
		if pluginSettingHeader(t, c.function, "X-User", "eve\n").Request(x) != filter.Continue {
			t.Errorf("%s: Request() replied %+v, want Continue", c.name, x.TakeReply())
		}
		if got, _ := x.Request.Fields.Joined("x-user"); got != c.want {
			t.Errorf("%s: x-user = %q, want %q", c.name, got, c.want)
		}
	}
}

// TestFailedReplacementOfPseudoHeaderFailsRequest verifies that a request does
// not continue with a path, host or method that a plugin meant to replace.
func TestFailedReplacementOfPseudoHeaderFailsRequest(t *testing.T) {
	for _, function := range []byte{replaceHeaderImportIndex, setHeadersImportIndex, addHeaderImportIndex} {
		for _, name := range []string{":path", ":authority", "host", ":method"} {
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
