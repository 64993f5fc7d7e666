package lua

import (
	"bytes"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/proxy"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

func text(s string) *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: s}}
}

// build makes a filter, and returns what it logs.
func build(t testing.TB, config proto.Message) (*httpFilter, *bytes.Buffer) {
	t.Helper()
	log := &bytes.Buffer{}
	o := proxy.Parts{Stats: metrics.NewStats(), Log: slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: levelTrace}))}
	return filtertest.Build(t, HTTP(o), luaName, config).(*httpFilter), log
}

func script(s string) *luav3.Lua { return &luav3.Lua{DefaultSourceCode: text(s)} }

// What a script finds out goes into the header x-got, by the function got.
const got = "local function got(h, ...) local t = {...}; for i = 1, select('#', ...) do t[i] = tostring(t[i]) end; h:headers():replace('x-got', table.concat(t, ' ')) end\n"

// The functions of the handle, as Envoy documents them.
func TestRequest(t *testing.T) {
	for _, c := range []struct{ what, script, want string }{
		{"a header", `got(h, h:headers():get("X-A"))`, "1,2"},
		{"a missing one", `got(h, (h:headers():get("x-b")))`, "nil"},
		{"one of several lines", `local x = h:headers(); got(h, x:getAtIndex("x-a", 1), x:getAtIndex("x-a", 2), x:getNumValues("x-a"), x:getNumValues("x-b"))`, "2 nil 2 0"},
		{"pseudo-headers", `local x = h:headers(); got(h, x:get(":method"), x:get(":path"), x:get(":authority"))`, "POST /shop/cart?id=7 shop.example"},
		{"all headers", `local n = 0; for k, v in pairs(h:headers()) do n = n + 1; if k == "x-a" then n = n + 10 end end; got(h, n)`, "26"},
		{"changes", `local x = h:headers(); x:add("x-c", "1"); x:add("x-c", "2"); x:replace("x-a", "z"); x:remove("x-c"); got(h, x:get("x-a"), (x:get("x-c")))`, "z nil"},
		{"the body", `local b = h:body(); got(h, b:length(), b:getBytes(1, 3))`, "5 ell"},
		{"metadata of its own", `local d = h:streamInfo():dynamicMetadata(); d:set("a", "k", {x = {1, 2}, y = true}); got(h, d:get("a").k.x[2], d:get("a").k.y, d:get("b"))`, "2 true nil"},
		{"all metadata", `local d = h:streamInfo():dynamicMetadata(); d:set("a", "k", 1); for k, v in pairs(d) do got(h, k, v.k) end`, "a 1"},
		{"who asks", `local s = h:streamInfo():downstreamSslConnection(); got(h, s:peerCertificatePresented(), s:uriSanPeerCertificate()[1])`, "true " + filtertest.Principal},
		{"addresses", `local i = h:streamInfo(); got(h, i:downstreamLocalAddress(), i:downstreamRemoteAddress(), i:downstreamDirectRemoteAddress())`, "10.96.0.10:80 10.0.0.1:4321 10.0.0.1:4321"},
		{"base64", `got(h, h:base64Escape("a?b>"))`, "YT9iPg=="},
		{"time", `got(h, #h:timestampString(EnvoyTimestampResolution.MICROSECOND) - #h:timestampString(), h:timestamp() > 1e12)`, "3 true"},
		{"context", `got(h, h:filterContext():get("tier"))`, "gold"},
		{"LuaJIT's bit", `got(h, bit.band(255, 0x0f), bit.tohex(bit.bxor(1, 3), 4), bit.bnot(0), bit.rshift(-1, 28))`, "15 0002 -1 15"},
		{"text", `got(h, ("a" .. 1 .. "b"):upper(), string.format("%05.1f|%s", 2.25, "x"), (string.gsub("a=1&b=2", "(%w)=", "%1:")))`, "A1B 002.2|x a:1&b:2"},
		{"statistics", `local s = h:stats(); local g = s:gauge("g"); g:set(5); g:inc(); g:sub(2); s:histogram("h", "ms"):recordValue(1); local c = s:counter("c"); local n = c:value(); c:inc(); c:add(2); got(h, g:value(), c:value() - n)`, "4 3"},
		{"filter state", `local s = h:streamInfo():filterState(); s:set("k", "envoy.string", "v"); got(h, s:get("k"))`, "v"},
		{"a replaced path", `h:headers():replace(":path", "/new"); got(h, h:headers():get(":path"))`, "/new"},
	} {
		t.Run(c.what, func(t *testing.T) {
			config := script(got + "function envoy_on_request(h) " + c.script + " end")
			config.FilterContext = filtertest.Parse(t, &luav3.Lua{}, `{"filter_context": {"tier": "gold"}}`).GetFilterContext()
			f, log := build(t, config)
			for range 2 { // the second one has a machine that was used before
				x := filtertest.New("POST", "/shop/cart?id=7", "x-a: 1", "x-a: 2")
				filtertest.LifeOf(x).Body = []byte("hello")
				if action := f.Request(x); action != filter.Continue {
					t.Errorf("action %v", action)
				}
				if v, _ := x.Request.Get("x-got"); v != c.want || log.Len() > 0 {
					t.Errorf("got %q, want %q\n%s", v, c.want, log)
				}
			}
		})
	}
}

func TestRespond(t *testing.T) {
	f, log := build(t, script(`function envoy_on_request(h) h:respond({[":status"] = "403", ["X-Why"] = {"a", "b"}, ["Content-Length"] = "9"}, "no"); h:logErr("never") end`))
	x := filtertest.New("GET", "/")
	action := f.Request(x)
	r := x.TakeReply()
	if action != filter.Stop || r.Status != 403 || r.Body != "no" || fmt.Sprint(r.Headers) != "[x-why a x-why b]" || log.Len() > 0 {
		t.Errorf("action %v, reply %+v, log %s", action, r, log)
	}
}

// An answer ends the script, also inside of pcall, and its globals are there for the next request: a limit goes on counting.
func TestGlobalsOutlastAnAnswer(t *testing.T) {
	f, log := build(t, script(`n = 0; function envoy_on_request(h) n = n + 1; pcall(h.respond, h, {[":status"] = "429"}, n); h:logErr("never") end`))
	most := 0
	for range 100 { // a pool may drop what it is given
		x := filtertest.New("GET", "/")
		if f.Request(x) != filter.Stop || log.Len() > 0 {
			t.Fatal("the request goes on", log)
		}
		n, _ := strconv.Atoi(x.TakeReply().Body)
		most = max(most, n)
	}
	if most < 2 {
		t.Error("each answer has taken the script's globals with it")
	}
}

// The status is a line like the other pseudo-headers.
func TestStatusByIndex(t *testing.T) {
	f, _ := build(t, script(got+`function envoy_on_response(h) local x = h:headers(); got(h, x:getNumValues(":status"), x:getAtIndex(":status", 0), (x:getAtIndex(":status", -1))) end`))
	x := filtertest.New("GET", "/")
	x.Response = &message.Head{Status: 404}
	f.Response(x)
	if v, _ := x.Response.Get("x-got"); v != "1 404 nil" {
		t.Errorf("%q", v)
	}
}

// What a script notes while a body passes is there for the answer and for the log.
func TestMetadataOfABodyThatPasses(t *testing.T) {
	f, log := build(t, script(`
		function envoy_on_request(h)
			local all = ""
			assert(pcall(function() for chunk in h:bodyChunks() do all = all .. chunk:getBytes(0, chunk:length()) end end))
			h:streamInfo():dynamicMetadata():set("audit", "body", h:headers():get(":path") .. all)
		end`))
	x := filtertest.New("POST", "/")
	filtertest.LifeOf(x).Body = []byte{}
	f.Request(x)
	if _, err := filtertest.Pass(x, nil, "ab", "cd"); err != nil || x.Metadata.Get("audit", "body") != nil {
		t.Errorf("%v, or the request is changed from its body's goroutine", err)
	}
	f.Finish(x)
	if got := x.Metadata.Get("audit", "body").GetStringValue(); got != "/abcd" {
		t.Errorf("%q %s", got, log)
	}
}

func TestResponse(t *testing.T) {
	f, log := build(t, script(`
		function envoy_on_response(h)
			if h:headers():get(":status") == "404" then h:headers():replace(":status", "410") end
			h:headers():remove("server")
			h:body():setBytes("gone")
		end`))
	x := filtertest.New("GET", "/")
	x.Response = &message.Head{Status: 404}
	x.Response.Fields.Append("server", "a")
	x.Response.Fields.Append("content-length", "9")
	filtertest.LifeOf(x).Body = []byte("not found")
	f.Response(x)
	body := string(filtertest.LifeOf(x).Set)
	length, _ := x.Response.Get("content-length")
	if _, server := x.Response.Get("server"); x.Response.Status != 410 || server || body != "gone" || length != "4" || log.Len() > 0 {
		t.Errorf("%+v, %q, %s", x.Response, body, log)
	}
}

// Pieces of a body are seen as they pass, and may be changed; the last one after it was the last, too.
func TestBodyChunks(t *testing.T) {
	f, log := build(t, script(`
		function envoy_on_response(h)
			local n, last = 0, nil
			for chunk in h:bodyChunks() do
				n = n + chunk:length()
				chunk:setBytes(chunk:getBytes(0, chunk:length()):upper())
				last = chunk
			end
			last:setBytes("(" .. n .. ")")
			h:logInfo(tostring(h:trailers()))
		end`))
	x := filtertest.New("GET", "/")
	x.Response = &message.Head{Status: 200}
	x.Response.Fields.Append("content-length", "6")
	filtertest.LifeOf(x).Body = []byte{}
	f.Response(x)
	body, err := filtertest.Pass(x, nil, "ab", "cd", "ef")
	if _, length := x.Response.Get("content-length"); length || body != "ABCDEF(6)" || err != nil || !strings.Contains(log.String(), `"script log: nil"`) {
		t.Errorf("%q, %v, %s", body, err, log)
	}
}

// A script that goes wrong is named in the log and counted, and its request goes on. It ends within a moment, however it was meant.
func TestMistakes(t *testing.T) {
	for what, c := range map[string]struct{ script, want string }{
		"nil":                    {`h.x.y = 1`, "attempt to index"},
		"an error of its own":    {`error("mine")`, "mine"},
		"a loop":                 {`while true do end`, "steps"},
		"a loop in a function":   {`local function f() return f() end f()`, "steps"},
		"text that doubles":      {`local s = "0123456789"; while true do s = s .. s end`, "MiB of text"},
		"text in a table":        {`local t = {}; while true do t[#t + 1] = ("x"):rep(1e6) end`, "MiB of text"},
		"a long repetition":      {`local s = ("x"):rep(1e10)`, "MiB of text"},
		"a wide format":          {`local s = ("%999999999d"):format(1)`, "width"},
		"gsub":                   {`local s = ("x"):rep(1e5):gsub("x", ("y"):rep(1e5))`, "MiB of text"},
		"gsub by a function":     {`local y = ("y"):rep(1e6); local s = ("x"):rep(1e5):gsub("x", function() return y end)`, "MiB of text"},
		"concat":                 {`local t, y = {}, ("y"):rep(1e6); for i = 1, 1e4 do t[i] = y end; local s = table.concat(t)`, "MiB of text"},
		"pcall does not help":    {`while true do pcall(function() while true do end end) end`, "steps"},
		"a loop in a coroutine":  {`coroutine.wrap(function() while true do end end)()`, "steps"},
		"one that is resumed":    {`coroutine.resume(coroutine.create(function() while true do end end))`, "steps"},
		"coroutines without end": {`local function f() coroutine.wrap(f)() end f()`, "MiB of text"},
		"pcall without end":      {`local function f() assert(pcall(f)) end f()`, "stack overflow"},
		"a pattern without end":  {`local s = ("a"):rep(1e4):match("a*a*a*a*b")`, "steps"},
		"code from text":         {`loadstring("local s = 'ab' while true do s = s .. s end")()`, "MiB of text"},
		"headers without end":    {`local s = ("x"):rep(1e4); while true do h:headers():add("a", s) end`, "MiB of text"},
		"names without end":      {`for i = 1, 1e5 do h:stats():counter("c" .. i) end`, "more than 1 MiB"},
		"a gauge of that name":   {`h:stats():gauge("errors")`, "another kind"},
		"a line break":           {`h:headers():add("a", "b\r\nc: d")`, "no value of a header"},
		"an impossible status":   {`h:respond({[":status"] = "100"}, "")`, "200-599"},
		"a cluster that is none": {`h:httpCall("none", {}, "")`, "cluster invalid"},
		"files":                  {`io.open("/etc/passwd")`, "attempt to index"},
		"other programs":         {`os.execute("true")`, "attempt to call"},
		"code from bytes":        {`loadstring("\27Lua")()`, ""},
	} {
		t.Run(what, func(t *testing.T) {
			f, log := build(t, script("function envoy_on_request(h) "+c.script+" end"))
			if action := f.Request(filtertest.New("GET", "/")); action != filter.Continue {
				t.Errorf("action %v", action)
			}
			if !strings.Contains(log.String(), c.want) || !strings.Contains(log.String(), "has failed") {
				t.Errorf("log %s, want %q", log, c.want)
			}
		})
	}
}

// Scripts that cannot run are refused, and what they miss is known before any request.
func TestCompile(t *testing.T) {
	for _, s := range []string{"function envoy_on_request(h", "error('at once')", "while true do end"} {
		if _, err := HTTP(proxy.Parts{Stats: metrics.NewStats()}).New("lua", script(s)); err == nil {
			t.Errorf("%q is taken", s)
		}
	}
	f, _ := build(t, script("function envoy_on_request(h)\n  if false then io.write('x') end\n  h:setUpstreamOverrideHost('a')\nend"))
	if notes := fmt.Sprint(f.Notes()); !strings.Contains(notes, "line 2: io is not there") || !strings.Contains(notes, "line 3: setUpstreamOverrideHost") {
		t.Errorf("notes %s", notes)
	}
}

func TestRoutes(t *testing.T) {
	config := script("function envoy_on_request(h) h:headers():add('x-by', 'filter') end")
	config.SourceCodes = map[string]*corev3.DataSource{"other.lua": text("function envoy_on_request(h) h:headers():add('x-by', 'other') end")}
	f, _ := build(t, config)
	for route, want := range map[string]string{
		`{}`: "filter", `{"disabled": true}`: "", `{"name": "other.lua"}`: "other", `{"name": "none"}`: "",
		`{"source_code": {"inline_string": "function envoy_on_request(h) h:headers():add('x-by', h:filterContext():get('a')) end"}, "filter_context": {"a": "route"}}`: "route",
	} {
		c, err := HTTP(*f.o).NewRoute(filtertest.Parse(t, &luav3.LuaPerRoute{}, route))
		if err != nil {
			t.Errorf("%s: %v", route, err)
			continue
		}
		x := filtertest.New("GET", "/")
		filtertest.Route(x, c)
		f.Request(x)
		if got, _ := x.Request.Get("x-by"); got != want {
			t.Errorf("%s: %q, want %q", route, got, want)
		}
	}
}

// Places with the same script share its code.
func TestSharedCode(t *testing.T) {
	c := HTTP(proxy.Parts{Stats: metrics.NewStats()})
	one, err := c.New("a", script("function envoy_on_request(h) end"))
	two, wrong := c.New("b", script("function envoy_on_request(h) end"))
	if err != nil || wrong != nil || one.(*httpFilter).code != two.(*httpFilter).code {
		t.Error(err, wrong)
	}
}

func BenchmarkTwoHeaders(b *testing.B) {
	f, _ := build(b, script(`function envoy_on_request(h) local x = h:headers(); x:replace("x-b", string.sub(x:get("x-a"), 1, 3)) end`))
	x := filtertest.New("GET", "/", "x-a: value")
	b.ReportAllocs()
	for b.Loop() {
		f.Request(x)
	}
}
