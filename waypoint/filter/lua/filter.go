// Package lua runs scripts that people attach to waypoints: by TrafficExtension, or by EnvoyFilter.
//
// What it does: calls envoy_on_request with each request's head and envoy_on_response with its answer's. The functions and objects are those that Envoy documents for
// its Lua filter. The machine is gopher-lua, which is Lua 5.1 with goto. Scripts are written against LuaJIT: where gopher-lua does otherwise, the script is rewritten (escapes.go,
// rewrite.go), or the function is ours (text.go, format.go, date.go, library.go). testdata/language.txt holds both to the same answers.
//
// A mistake in a script is counted and logged, and the request goes on without it, as in Envoy. So it does when a script has used up its steps or its memory
// (machine.go), which Envoy does not bound.
//
// Configured by: envoy.extensions.filters.http.lua.v3.Lua: default_source_code or inline_code, source_codes, clear_route_cache, filter_context; at routes
// envoy.extensions.filters.http.lua.v3.LuaPerRoute: disabled, name, source_code, filter_context.
// Refuses: scripts that cannot be read, or whose outermost lines fail. Notes: what a script uses and is not here, with its line; package paths.
//
// Writes: whatever the script does; answers with details lua_response; counters http.lua.executions and http.lua.errors; those of scripts, http.lua.NAME.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package lua

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/consult"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/proxy"
	"github.com/gowaypoint/gowaypoint/waypoint/setting"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
)

// HTTP returns the compiler.
func HTTP(parts proxy.Parts) filter.Compiler[filter.HTTP] {
	o := parts.WithDefaults()
	known := &codes{}
	stats := newOwnStats(o.Stats)
	out := filter.Of(func(name filter.Named, c *luav3.Lua) (filter.HTTP, error) {
		f := &httpFilter{
			Named: name, o: o, stats: stats, context: c.GetFilterContext(), clearRoute: setting.Or(c.GetClearRouteCache(), true), named: map[string]*code{},
			executions: o.Stats.Counter("http.lua.executions"), errors: o.Stats.Counter("http.lua.errors"),
		}
		return f, f.compile(c, known)
	})
	return filter.WithRoutes(out, func(c *luav3.LuaPerRoute) (any, error) {
		code, err := source(c.GetSourceCode(), known)
		return &perRoute{disabled: c.GetDisabled(), name: c.GetName(), code: code, context: c.GetFilterContext()}, err
	})
}

// perRoute is what a route says of the filter.
type perRoute struct {
	disabled bool
	name     string // of one of the filter's source_codes
	code     *code
	context  *structpb.Struct
}

// Notes are what its script uses and is not here.
func (r *perRoute) Notes() []string {
	if r.code == nil {
		return nil
	}
	return r.code.notes
}

// codes are compiled scripts, by their text.
type codes = filter.Shared[string, code]

// source returns the script of a data source; nil has none.
func source(d *corev3.DataSource, known *codes) (*code, error) {
	if d == nil {
		return nil, nil
	}
	text, err := consult.Inline(d)
	if err != nil {
		return nil, err
	}
	return known.Get(string(text), func() (*code, error) { return compile(string(text)) })
}

func (f *httpFilter) compile(c *luav3.Lua, known *codes) (err error) {
	own := c.GetDefaultSourceCode()
	if inline := c.GetInlineCode(); inline != "" { //nolint:staticcheck // it is deprecated, and what people have
		if own != nil {
			return errors.New("inline_code and default_source_code do not go together")
		}
		own = &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: inline}}
	}
	if f.code, err = source(own, known); err != nil {
		return err
	}
	for name, d := range c.GetSourceCodes() {
		if f.named[name], err = source(d, known); err != nil {
			return fmt.Errorf("source_codes[%q]: %w", name, err)
		}
	}
	return nil
}

type httpFilter struct {
	filter.Named
	o                  *proxy.Parts
	stats              *ownStats
	code               *code // nil: only routes have one
	named              map[string]*code
	context            *structpb.Struct
	clearRoute         bool
	executions, errors *metrics.Counter

	under  atomic.Int64 // calls that nobody waits for
	logged atomic.Int64 // when the last mistake was, in seconds
}

// Notes are what the scripts use and is not here.
func (f *httpFilter) Notes() (notes []string) {
	if f.code != nil {
		notes = append(notes, f.code.notes...)
	}
	for _, c := range f.named {
		notes = append(notes, c.notes...)
	}
	return notes
}

// chosen is the script for a request, and its context.
func (f *httpFilter) chosen(x *filter.Exchange) (*code, *structpb.Struct) {
	switch r, ok := x.PerRoute(f.Name()).(*perRoute); {
	case !ok:
		return f.code, f.context
	case r.disabled:
		return nil, nil
	case r.name != "":
		return f.named[r.name], cmp.Or(r.context, f.context) // nil: Envoy runs nothing then, either
	default:
		return cmp.Or(r.code, f.code), cmp.Or(r.context, f.context)
	}
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	code, context := f.chosen(x)
	if code == nil || !code.request {
		return filter.Continue
	}
	return (&call{f: f, x: x, context: context, head: x.Request}).run(code)
}

func (f *httpFilter) Finish(x *filter.Exchange) { f.catchUp(x) }

func (f *httpFilter) Response(x *filter.Exchange) {
	f.catchUp(x)
	if code, context := f.chosen(x); code != nil && code.response {
		(&call{f: f, x: x, context: context, head: x.Response, response: true}).run(code)
	}
}

// ResponseAlone implements [filter.Bystander].
func (f *httpFilter) ResponseAlone(x *filter.Exchange) { f.Response(x) }

// mistake counts what a script did wrong, and logs one a second.
func (f *httpFilter) mistake(err error) {
	f.errors.Inc()
	f.warn("a Lua script has failed; its requests go on without it", "err", err)
}

// warn logs at most one line in a second: a script runs for every request.
func (f *httpFilter) warn(text, key string, value any) {
	now := time.Now().Unix()
	if last := f.logged.Load(); last != now && f.logged.CompareAndSwap(last, now) {
		f.o.Log.Warn(text, "filter", f.Name(), key, value)
	}
}

func (f *httpFilter) log(level slog.Level, text string) {
	f.o.Log.Log(context.Background(), level, "script log: "+text, "filter", f.Name())
}

// luaName is the name under which Envoy looks for metadata of routes, whatever the chain calls the filter.
const luaName = "envoy.filters.http.lua"

func (f *httpFilter) metadata(m *corev3.Metadata) *structpb.Struct {
	return cmp.Or(m.GetFilterMetadata()[f.Name()], m.GetFilterMetadata()[luaName])
}
