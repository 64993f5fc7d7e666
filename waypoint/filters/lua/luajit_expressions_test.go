package lua

import (
	"strconv"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/lua/vm"
)

// TestExpressionsMatchLuaJIT verifies the results of the expressions in
// testdata/language.txt, which were recorded from Envoy's LuaJIT.
func TestExpressionsMatchLuaJIT(t *testing.T) {
	table := testutil.ReadFile(t, "testdata/language.txt")
	frame := testutil.ReadFile(t, "testdata/language.lua")
	for line := range strings.Lines(table) {
		expression, quoted, ok := strings.Cut(strings.TrimSpace(line), "  =>  ")
		if !ok {
			continue
		}
		want, err := strconv.Unquote(quoted)
		if err != nil {
			t.Fatalf("unquoting the result in %q: %v", line, err)
		}
		f, log := buildFilter(t, scriptConfig(strings.Replace(frame, "EXPRESSION", expression, 1)))
		x := filtertest.New("GET", "/")
		f.Request(x)
		if got := x.TakeReply().Body; got != want {
			t.Errorf("evaluating %s\n got %q\nwant %q %s", expression, got, want, log)
		}
	}
}

// FuzzText verifies that Lua's string functions never cause an internal
// interpreter error, whichever input string and pattern a client supplies.
func FuzzText(f *testing.F) {
	for _, seed := range [][2]string{
		{"a=1; b=(2)", "(%w+)=%b()"}, {"x y", "%f[%w]()[^%s-]-%1"}, {"", "[]"}, {"%5.2s", "%"},
		{`"\x4"\z`, "--[=[\n'\\u{"},
	} {
		f.Add(seed[0], seed[1])
	}
	lua, log := buildFilter(f, scriptConfig(`function envoy_on_request(h)
		local a, b = h:headers():get("a"), h:headers():get("b")
		for _, f in ipairs{string.find, string.match, string.format, os.date, tonumber, loadstring, function() return a:gsub(b, b) end, function() return a:gmatch(b)() end} do
			pcall(f, a, b)
		end
	end`))
	f.Fuzz(func(t *testing.T, a, b string) {
		log.Reset()
		x := filtertest.New("GET", "/", "a: "+a, "b: "+b)
		lua.Request(x)
		if reason := x.TakeReply().Reason; strings.Contains(reason, vm.ErrInternal.Error()) {
			t.Errorf("the script caused an internal error: %v", reason)
		}
	})
}
