package lua

import (
	"bytes"
	"fmt"
	"log/slog"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func inlineSource(s string) *corev3.DataSource {
	return &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: s}}
}

// buildFilter compiles a filter and returns it with the buffer that receives
// its log.
func buildFilter(t testing.TB, config proto.Message) (*httpFilter, *bytes.Buffer) {
	t.Helper()
	log := &bytes.Buffer{}
	o := deps.Deps{
		Stats: metrics.NewStats(),
		Log:   slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: levelTrace})),
	}
	return filtertest.MustCompile(t, NewHTTPCompiler(o), canonicalFilterName, config).(*httpFilter), log
}

func scriptConfig(s string) *luav3.Lua { return &luav3.Lua{DefaultSourceCode: inlineSource(s)} }

// reportValuesLuaSource is the source code of a Lua function named "got", which
// test scripts call to report values in the x-got header.
const reportValuesLuaSource = "local function got(h, ...) local t = {...}; for i = 1, select('#', ...) do t[i] = " +
	"tostring(t[i]) end; h:headers():replace('x-got', table.concat(t, ' ')) end\n"

// TestRequestHandleMethods verifies that the methods of the request handle
// behave as Envoy documents them.
func TestRequestHandleMethods(t *testing.T) {
	for _, c := range []struct{ name, script, want string }{
		{"a header", `got(h, h:headers():get("X-A"))`, "1,2"},
		{"a missing one", `got(h, (h:headers():get("x-b")))`, "nil"},
		{
			"one of several lines",
			`local x = h:headers(); got(h, x:getAtIndex("x-a", 1), x:getAtIndex("x-a", 2), x:getNumValues("x-a"), x:getNumValues("x-b"))`, "2 nil 2 0",
		},
		{
			"pseudo-headers", `local x = h:headers(); got(h, x:get(":method"), x:get(":path"), x:get(":authority"))`,
			"POST /shop/cart?id=7 shop.example",
		},
		{
			"all headers",
			`local n = 0; for k, v in pairs(h:headers()) do n = n + 1; if k == "x-a" then n = n + 10 end end; got(h, n)`, "26",
		},
		{
			"changes", `local x = h:headers(); x:add("x-c", "1"); x:add("x-c", "2"); x:replace("x-a", "z"); x:remove("x-c"); got(h, x:get("x-a"), (x:get("x-c")))`, "z nil",
		},
		{"the body", `local b = h:body(); got(h, b:length(), b:getBytes(1, 3))`, "5 ell"},
		{
			"dynamic metadata",
			`local d = h:streamInfo():dynamicMetadata(); d:set("a", "k", {x = {1, 2}, y = true}); got(h, d:get("a").k.x[2], d:get("a").k.y, d:get("b"))`, "2 true nil",
		},
		{
			"all metadata",
			`local d = h:streamInfo():dynamicMetadata(); d:set("a", "k", 1); for k, v in pairs(d) do got(h, k, v.k) end`, "a 1",
		},
		{
			"peer identity",
			`local s = h:streamInfo():downstreamSslConnection(); got(h, s:peerCertificatePresented(), s:uriSanPeerCertificate()[1])`, "true " + filtertest.Principal,
		},
		{
			"addresses", `local i = h:streamInfo(); got(h, i:downstreamLocalAddress(), i:downstreamRemoteAddress(), i:downstreamDirectRemoteAddress())`, "10.96.0.10:80 10.0.0.1:4321 10.0.0.1:4321",
		},
		{"base64", `got(h, h:base64Escape("a?b>"))`, "YT9iPg=="},
		{
			"time", `got(h, #h:timestampString(EnvoyTimestampResolution.MICROSECOND) - #h:timestampString(), h:timestamp() > 1e12)`, "3 true",
		},
		{"context", `got(h, h:filterContext():get("tier"))`, "gold"},
		{
			"LuaJIT's bit",
			`got(h, bit.band(255, 0x0f), bit.tohex(bit.bxor(1, 3), 4), bit.bnot(0), bit.rshift(-1, 28))`,
			"15 0002 -1 15",
		},
		{
			"text", `got(h, ("a" .. 1 .. "b"):upper(), string.format("%05.1f|%s", 2.25, "x"), (string.gsub("a=1&b=2", "(%w)=", "%1:")))`, "A1B 002.3|x a:1&b:2",
		},
		{
			"statistics",
			`local s = h:stats(); local g = s:gauge("g"); g:set(5); g:inc(); g:sub(2); s:histogram("h", "ms"):recordValue(1); local c = s:counter("c"); local n = c:value(); c:inc(); c:add(2); got(h, g:value(), c:value() - n)`, "4 3",
		},
		{
			"filter state",
			`local s = h:streamInfo():filterState(); s:set("k", "envoy.string", "v"); got(h, s:get("k"))`, "v",
		},
		{"a replaced path", `h:headers():replace(":path", "/new"); got(h, h:headers():get(":path"))`, "/new"},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := scriptConfig(reportValuesLuaSource + "function envoy_on_request(h) " + c.script + " end")
			config.FilterContext = filtertest.ParseJSON(t, &luav3.Lua{},
				`{"filter_context": {"tier": "gold"}}`).GetFilterContext()
			f, log := buildFilter(t, config)
			for range 2 { // the second request reuses the state
				x := filtertest.New("POST", "/shop/cart?id=7", "x-a: 1", "x-a: 2")
				filtertest.GetFakeCallbacks(x).Body = []byte("hello")
				if action := f.Request(x); action != filter.Continue {
					t.Errorf("Request() = %v, want Continue", action)
				}
				if v, _ := x.Request.Get("x-got"); v != c.want || log.Len() > 0 {
					t.Errorf("x-got = %q, want %q and an empty log\n%s", v, c.want, log)
				}
			}
		})
	}
}

func TestRespondSendsLocalReply(t *testing.T) {
	f, log := buildFilter(t,
		scriptConfig(`function envoy_on_request(h) h:respond({[":status"] = "403", ["X-Why"] = {"a", "b"}, ["Content-Length"] = "9"}, "no"); h:logErr("never") end`))
	x := filtertest.New("GET", "/")
	action := f.Request(x)
	r := x.TakeReply()
	if action != filter.Stop {
		t.Errorf("Request() = %v, want Stop", action)
	}
	if r.Status != 403 {
		t.Errorf("status = %d, want 403", r.Status)
	}
	if r.Body != "no" {
		t.Errorf(`body = %q, want "no"`, r.Body)
	}
	if got := fmt.Sprint(r.Headers); got != "[x-why a x-why b]" {
		t.Errorf(`headers = %q, want "[x-why a x-why b]"`, got)
	}
	if log.Len() > 0 {
		t.Errorf("log = %q, want it empty", log)
	}
}

// TestLuaGlobalsPersistAfterLocalReplyAndGC verifies that handle:respond stops
// a Lua script even inside pcall. It also verifies that global variables keep
// their values after such a stop and after garbage collections.
func TestLuaGlobalsPersistAfterLocalReplyAndGC(t *testing.T) {
	f, log := buildFilter(t,
		scriptConfig(`n = 0; function envoy_on_request(h) n = n + 1; pcall(h.respond, h, {[":status"] = "429"}, n); h:logErr("never") end`))
	for i := 1; i <= 3; i++ {
		x := filtertest.New("GET", "/")
		if f.Request(x) != filter.Stop || log.Len() > 0 {
			t.Fatalf("Request() continued or logged %q, want Stop and an empty log", log)
		}
		if got := x.TakeReply().Body; got != strconv.Itoa(i) {
			t.Errorf("request %d: counter = %s, want %v", i, got, i)
		}
		runtime.GC()
		runtime.GC()
	}
}

// TestScriptReadsStatusHeaderWithGetAtIndex verifies that a Lua script can read
// the :status pseudo-header with getNumValues and getAtIndex.
func TestScriptReadsStatusHeaderWithGetAtIndex(t *testing.T) {
	f, _ := buildFilter(t,
		scriptConfig(reportValuesLuaSource+
			`function envoy_on_response(h) local x = h:headers(); got(h, x:getNumValues(":status"), x:getAtIndex(":status", 0), (x:getAtIndex(":status", -1))) end`))
	x := filtertest.New("GET", "/")
	x.Response = &message.Head{Status: 404}
	f.Response(x)
	if v, _ := x.Response.Get("x-got"); v != "1 404 nil" {
		t.Errorf(`x-got = %q, want "1 404 nil"`, v)
	}
}

// TestMetadataFromStreamingBody verifies that metadata that a script sets while
// the body streams reaches the access log.
func TestMetadataFromStreamingBody(t *testing.T) {
	f, log := buildFilter(t, scriptConfig(`
		function envoy_on_request(h)
			local all = ""
			assert(pcall(function() for chunk in h:bodyChunks() do all = all .. chunk:getBytes(0, chunk:length()) end end))
			h:streamInfo():dynamicMetadata():set("audit", "body", h:headers():get(":path") .. all)
		end`))
	x := filtertest.New("POST", "/")
	filtertest.GetFakeCallbacks(x).Body = []byte{}
	f.Request(x)
	if _, err := filtertest.RunBodyFilters(x, nil, "ab", "cd"); err != nil || x.Metadata.Get("audit", "body") != nil {
		t.Errorf("RunBodyFilters() = %v, want nil and no metadata change from the body's goroutine", err)
	}
	f.Finish(x)
	if got := x.Metadata.Get("audit", "body").GetStringValue(); got != "/abcd" {
		t.Errorf(`body metadata = %q, want "/abcd"; log: %s`, got, log)
	}
}

func TestScriptModifiesResponse(t *testing.T) {
	f, log := buildFilter(t, scriptConfig(`
		function envoy_on_response(h)
			if h:headers():get(":status") == "404" then h:headers():replace(":status", "410") end
			h:headers():remove("server")
			h:body():setBytes("gone")
		end`))
	x := filtertest.New("GET", "/")
	x.Response = &message.Head{Status: 404}
	x.Response.Fields.Append("server", "a")
	x.Response.Fields.Append("content-length", "9")
	filtertest.GetFakeCallbacks(x).Body = []byte("not found")
	f.Response(x)
	body := string(filtertest.GetFakeCallbacks(x).ReplacedBody)
	length, _ := x.Response.Get("content-length")
	_, server := x.Response.Get("server")
	if x.Response.Status != 410 {
		t.Errorf("status = %d, want 410", x.Response.Status)
	}
	if server {
		t.Error("the response has a server header, want none")
	}
	if body != "gone" {
		t.Errorf(`body = %q, want "gone"`, body)
	}
	if length != "4" {
		t.Errorf(`content-length = %q, want "4"`, length)
	}
	if log.Len() > 0 {
		t.Errorf("log = %q, want it empty", log)
	}
}

// TestScriptModifiesBodyChunks verifies that a Lua script can change each body
// chunk inside a "for chunk in handle:bodyChunks()" loop. The script must also
// be able to change the last chunk after that loop has ended.
func TestScriptModifiesBodyChunks(t *testing.T) {
	f, log := buildFilter(t, scriptConfig(`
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
	filtertest.GetFakeCallbacks(x).Body = []byte{}
	f.Response(x)
	body, err := filtertest.RunBodyFilters(x, nil, "ab", "cd", "ef")
	_, length := x.Response.Get("content-length")
	if err != nil {
		t.Fatalf("RunBodyFilters(): %v", err)
	}
	if body != "ABCDEF(6)" {
		t.Errorf(`body = %q, want "ABCDEF(6)"`, body)
	}
	if want := `"script log: nil"`; !strings.Contains(log.String(), want) {
		t.Errorf("log does not contain %s:\n%s", want, log)
	}
	if length {
		t.Error("the response has a content-length, want none")
	}
}

// TestRequestContinuesAfterScriptError verifies that an ordinary script error
// is logged and counted, and that the request continues.
func TestRequestContinuesAfterScriptError(t *testing.T) {
	for source, want := range map[string]string{
		`h.x.y = 1`:     "script:1: attempt to index field 'x' (a nil value)",
		`error("mine")`: "mine",
		`error({})`:     "error object is a table",
		`local function f() return 1 + f() end f()`:         "stack overflow",
		`("%999999999d"):format(1)`:                         "invalid option",
		`h:httpCall("none", {}, "")`:                        "cluster invalid",
		`h.headers()`:                                       "object expected",
		`coroutine.yield()`:                                 "unexpected yield",
		`assert(loadstring("\27Lua"))`:                      "unexpected symbol",
		`assert(not pcall(require, "ffi")) error("caught")`: "caught",
	} {
		f, log := buildFilter(t, scriptConfig("function envoy_on_request(h) "+source+" end"))
		if action := f.Request(filtertest.New("GET", "/")); action != filter.Continue || f.errors.Value() != 1 {
			t.Errorf("%s: Request() = %v with %d errors, want Continue and 1", source, action, f.errors.Value())
		}
		if !strings.Contains(log.String(), want) || !strings.Contains(log.String(), "the request continues") {
			t.Errorf("%s: log %s, want %q", source, log, want)
		}
	}
}

func TestErrorInGuardFailsRequest(t *testing.T) {
	const (
		deny  = `function(h) h:respond({[":status"] = "403"}, "no") end`
		check = ` function envoy_on_request(h) if h:headers():get("x-key"):lower() ~= "right" then `
	)
	for _, source := range []string{
		check + `h:respond({[":status"] = "403"}, "no") end end`,
		`local deny = ` + deny + check + `deny(h) end end`,
		`Guard = {deny = ` + deny + `}` + check + `Guard.deny(h) end end`,
		`local guard = setmetatable({}, {__index = {deny = ` + deny + `}})` + check + `guard.deny(h) end end`,
		`package.preload.guard = function() return ` + deny + ` end` + check + `require("guard")(h) end end`,
		`package.preload.guard = function() return ` + deny + ` end local name = "guard"` + check + `require(name)(h) end end`,
		`package.preload.guard = function() return ` + deny + ` end local load, name = require, "guard"` + check + `load(name)(h) end end`,
		`deny = ` + deny + ` local env, name = getfenv, "deny"` + check + `env()[name](h) end end`,
		`local guards = {[` + deny + `] = true}` + check + `for guard in pairs(guards) do guard(h) end end end`,
		`deny = ` + deny + ` local name = "deny"` + check + `getfenv()[name](h) end end`,
		`local method = "respond"` + check + `h[method](h, {[":status"] = "403"}, "no") end end`,
		`Methods = {deny = "respond"}` + check + `h[Methods.deny](h, {[":status"] = "403"}, "no") end end`,
		`local calls = {respond = {[":status"] = "403"}}` + check + `for name, a in pairs(calls) do h[name](h, a) end end end`,
		`function envoy_on_request(h) h:respond({[":status"] = "100"}, "") end`,
	} {
		f, _ := buildFilter(t, scriptConfig(source))
		x := filtertest.New("GET", "/")
		action := f.Request(x)
		if reply := x.TakeReply(); action != filter.Stop || reply.Status != 500 || f.errors.Value() != 1 {
			t.Errorf("%s: Request() = %v with status %d and %d errors, want Stop, 500 and 1", source, action, reply.Status, f.errors.Value())
		}
	}
}

func TestErrorContinuesUnlessHandlerReachesRespond(t *testing.T) {
	const (
		deny  = ` function deny(h) h:respond({[":status"] = "403"}, "no") end`
		fails = ` function envoy_on_request(h) h:headers():add("x-mode", modes[h:headers():get("x-key"):lower()]) end`
	)
	for _, source := range []string{
		`local modes = {a = "strict"}` + deny + fails,
		`local modes = {a = "deny", deny = "b"}` + deny + fails,
		`local modes = {a = "strict", respond = "b"} modes.respond = nil` + fails,
		`local modes = {package = "parcel", a = "_G"}` + deny + fails,
		`local modes = {package = "parcel", "_G"} setmetatable(modes, {__call = function() require("bit") end})` + deny + fails,
		`local modes = {a = "auth"}` + deny + ` package.preload.auth = function() return deny end` + fails,
		`local modes, unused = {a = "strict"}, {"respond"}` + fails,
	} {
		f, _ := buildFilter(t, scriptConfig(source))
		if action := f.Request(filtertest.New("GET", "/")); action != filter.Continue || f.errors.Value() != 1 {
			t.Errorf("%s: Request() = %v with %d errors, want Continue and 1", source, action, f.errors.Value())
		}
	}
}

// TestCompileRejectsInvalidScripts verifies that invalid scripts are rejected
// and that unsupported features are reported.
func TestCompileRejectsInvalidScripts(t *testing.T) {
	for _, s := range []string{"function envoy_on_request(h", "error('at once')", "while true do end"} {
		if _, err := NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats()}).New("lua", scriptConfig(s)); err == nil {
			t.Errorf("compiling %q succeeded, want an error", s)
		}
	}
	f, _ := buildFilter(t, scriptConfig(
		"function envoy_on_request(h)\n  if false then io.open('x') end\n  h:setUpstreamOverrideHost('a')\nend"))
	notes := fmt.Sprint(f.ConfigWarnings())
	if !strings.Contains(notes, "line 2: io.open is not supported") ||
		!strings.Contains(notes, "line 3: setUpstreamOverrideHost") {
		t.Errorf("warnings = %s, want io.open on line 2 and setUpstreamOverrideHost on line 3", notes)
	}
}

func TestPerRouteScripts(t *testing.T) {
	config := scriptConfig("function envoy_on_request(h) h:headers():add('x-by', 'filter') end")
	config.SourceCodes = map[string]*corev3.DataSource{
		"other.lua": inlineSource("function envoy_on_request(h) h:headers():add('x-by', 'other') end"),
	}
	f, _ := buildFilter(t, config)
	for route, want := range map[string]string{
		`{}`: "filter", `{"disabled": true}`: "", `{"name": "other.lua"}`: "other", `{"name": "none"}`: "",
		`{"source_code": {"inline_string": "function envoy_on_request(h) h:headers():add('x-by', h:filterContext():get('a')) end"}, "filter_context": {"a": "route"}}`: "route",
	} {
		c, err := NewHTTPCompiler(*f.deps).NewPerRouteConfig(filtertest.ParseJSON(t, &luav3.LuaPerRoute{}, route))
		if err != nil {
			t.Errorf("compiling %s: %v", route, err)
			continue
		}
		x := filtertest.New("GET", "/")
		filtertest.SetPerRouteConfig(x, c)
		f.Request(x)
		if got, _ := x.Request.Get("x-by"); got != want {
			t.Errorf("route %s: x-by = %q, want %q", route, got, want)
		}
	}
}

// TestGlobalsSurviveRecompile verifies that a filter keeps its globals when it
// is compiled again, but does not share them with another filter that has the
// same script.
func TestGlobalsSurviveRecompile(t *testing.T) {
	c := NewHTTPCompiler(deps.Deps{Stats: metrics.NewStats()})
	var filters []filter.HTTPFilter
	var counts string
	for _, name := range []string{"a", "a", "b"} {
		f := filtertest.MustCompile(t, c, name,
			scriptConfig(`n = 0 function envoy_on_request(h) n = n + 1 h:respond({[":status"] = "200"}, n) end`))
		x := filtertest.New("GET", "/")
		f.Request(x)
		filters = append(filters, f)
		counts += x.TakeReply().Body
	}
	shared := filters[0].(*httpFilter).defaultScript == filters[1].(*httpFilter).defaultScript
	if !shared || counts != "121" {
		t.Errorf("script shared = %v with counters %s, want true and 121", shared, counts)
	}
}

func BenchmarkTwoHeaders(b *testing.B) {
	f, _ := buildFilter(b, scriptConfig(
		`function envoy_on_request(h) local x = h:headers(); x:replace("x-b", string.sub(x:get("x-a"), 1, 3)) end`))
	x := filtertest.New("GET", "/", "x-a: value")
	b.ReportAllocs()
	for b.Loop() {
		f.Request(x)
	}
}
