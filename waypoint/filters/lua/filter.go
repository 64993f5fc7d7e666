// Package lua implements Envoy's Lua filter, which users attach to a waypoint
// with a TrafficExtension or an EnvoyFilter.
//
// The filter calls a script's envoy_on_request and envoy_on_response functions
// with the objects that Envoy documents. Package vm is the interpreter.
//
// An ordinary script error is counted and logged, and the request continues, as
// in Envoy. The request fails instead if the error is in an envoy_on_request that
// can call respond. It also fails if a script exceeds one of the proxy's own
// limits, or fails on a feature that only Envoy has, because the script may be a
// guard.
//
// Configuration: envoy.extensions.filters.http.lua.v3.Lua (default_source_code
// or inline_code, source_codes, clear_route_cache, filter_context) and, on
// routes, LuaPerRoute (disabled, name, source_code, filter_context). The filter
// rejects a script that does not compile or whose top-level code fails. It
// reports unsupported functions with their line numbers.
//
// Output: replies with the details lua_response or lua_aborted, the counters
// http.lua.executions and http.lua.errors, and scripts' own statistics as
// http.lua.NAME.
//
// This package is internal to the proxy and may change with any release: see
// docs/reference/compatibility.md.
package lua

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/deps"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsvalue"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
)

// NewHTTPCompiler returns the compiler for the Lua HTTP filter.
func NewHTTPCompiler(parts deps.Deps) filter.ConfigCompiler[filter.HTTPFilter] {
	o := parts.WithDefaults()
	scripts := &scriptCache{filterDeps: o, loadErrors: map[string]error{}}
	stats := newScriptStats(o.Stats)
	out := filter.NewCompiler(func(name filter.Named, c *luav3.Lua) (filter.HTTPFilter, error) {
		f := &httpFilter{
			Named:           name,
			deps:            o,
			stats:           stats,
			namedScripts:    map[string]*loadedScript{},
			filterContext:   c.GetFilterContext(),
			clearRouteCache: xdsvalue.ValueOr(c.GetClearRouteCache(), true),
			executions:      o.Stats.Counter("http.lua.executions"),
			errors:          o.Stats.Counter("http.lua.errors"),
		}
		return f, f.compileScripts(c, scripts)
	})
	return filter.WithPerRouteConfig(out, func(c *luav3.LuaPerRoute) (any, error) {
		code, err := scripts.get("", c.GetSourceCode())
		return &routeConfig{
			disabled:      c.GetDisabled(),
			scriptName:    c.GetName(),
			script:        code,
			filterContext: c.GetFilterContext(),
		}, err
	})
}

// routeConfig is the filter's configuration on a route.
type routeConfig struct {
	disabled      bool
	scriptName    string // a key of the filter's source_codes
	script        *loadedScript
	filterContext *structpb.Struct
}

// ConfigWarnings lists the unsupported features that the route's script uses.
func (r *routeConfig) ConfigWarnings() []string {
	if r.script == nil {
		return nil
	}
	return r.script.warnings
}

// A scriptCache lets Lua filters with the same name and source code share one
// loaded script, so that the script's global variables survive an xDS push. Two
// extensions with the same source have different filter names, and therefore
// separate globals.
type scriptCache struct {
	filterDeps *deps.Deps
	scripts    filter.WeakMap[scriptKey, loadedScript]

	// loadErrors holds recent errors by source code. Each Service compiles its
	// own filter, and a script can take loadTimeLimit to fail.
	loadErrors map[string]error
	mu         sync.Mutex // guards loadErrors
}

// maxLoadErrors is more than the number of scripts that one edit is likely to break.
const maxLoadErrors = 8

// A scriptKey identifies a loaded Lua script in a [scriptCache] by filter name
// and source code. The filter name is "" for a per-route script.
type scriptKey struct{ filterName, source string }

// get returns the script whose Lua source code is in d, and loads it if it is
// not cached yet. The filter name is part of the cache key, so filters with
// different names do not share global variables. If d is nil, get returns nil.
func (c *scriptCache) get(name string, d *corev3.DataSource) (*loadedScript, error) {
	if d == nil {
		return nil, nil
	}
	text, err := xdsvalue.InlineData(d)
	if err != nil {
		return nil, err
	}
	source := string(text)
	return c.scripts.GetOrCreate(scriptKey{name, source}, func() (*loadedScript, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		if err := c.loadErrors[source]; err != nil {
			return nil, err
		}
		script, err := loadScript(source, c.filterDeps)
		if err != nil {
			if len(c.loadErrors) == maxLoadErrors {
				clear(c.loadErrors)
			}
			c.loadErrors[source] = err
		}
		return script, err
	})
}

type httpFilter struct {
	filter.Named
	deps               *deps.Deps
	stats              *scriptStats
	defaultScript      *loadedScript // nil if only routes have a script
	namedScripts       map[string]*loadedScript
	filterContext      *structpb.Struct
	clearRouteCache    bool
	executions, errors *metrics.Counter

	inFlightAsyncCalls atomic.Int64
	lastWarningUnix    atomic.Int64
}

func (f *httpFilter) compileScripts(c *luav3.Lua, scripts *scriptCache) (err error) {
	source := c.GetDefaultSourceCode()
	if inline := c.GetInlineCode(); inline != "" { //nolint:staticcheck // deprecated but widely used
		if source != nil {
			return errors.New("only one of inline_code and default_source_code may be set")
		}
		source = &corev3.DataSource{Specifier: &corev3.DataSource_InlineString{InlineString: inline}}
	}
	if f.defaultScript, err = scripts.get(f.Name(), source); err != nil {
		return err
	}
	for name, d := range c.GetSourceCodes() {
		if f.namedScripts[name], err = scripts.get(f.Name(), d); err != nil {
			return fmt.Errorf("source_codes[%q]: %w", name, err)
		}
	}
	return nil
}

// ConfigWarnings lists the unsupported features that the filter's scripts use.
func (f *httpFilter) ConfigWarnings() (notes []string) {
	if f.defaultScript != nil {
		notes = append(notes, f.defaultScript.warnings...)
	}
	for _, c := range f.namedScripts {
		notes = append(notes, c.warnings...)
	}
	return notes
}

// scriptForRequest returns the Lua script to run for the request x and the
// filter_context value to pass to it. As in Envoy, no script runs if the route
// names a script that does not exist.
func (f *httpFilter) scriptForRequest(x *filter.Exchange) (*loadedScript, *structpb.Struct) {
	r, ok := x.PerRouteFilterConfig(f.Name()).(*routeConfig)
	switch {
	case !ok:
		return f.defaultScript, f.filterContext
	case r.disabled:
		return nil, nil
	case r.scriptName != "":
		if f.namedScripts[r.scriptName] == nil {
			x.RecordFailOpen(failures.FilterFailed,
				fmt.Sprintf("the route names the Lua script %q, which filter %s lacks", r.scriptName, f.Name()))
		}
		return f.namedScripts[r.scriptName], cmp.Or(r.filterContext, f.filterContext)
	default:
		return cmp.Or(r.script, f.defaultScript), cmp.Or(r.filterContext, f.filterContext)
	}
}

func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	code, context := f.scriptForRequest(x)
	if code == nil || !code.hasOnRequest {
		return filter.Continue
	}
	return (&invocation{luaFilter: f, exchange: x, filterContext: context, head: x.Request}).run(code)
}

func (f *httpFilter) Response(x *filter.Exchange) {
	f.applyPendingMetadata(x)
	if code, context := f.scriptForRequest(x); code != nil && code.hasOnResponse {
		(&invocation{
			luaFilter:     f,
			exchange:      x,
			filterContext: context,
			head:          x.Response,
			isResponse:    true,
		}).run(code)
	}
}

// OnLocalReply implements [filter.LocalReplyObserver].
func (f *httpFilter) OnLocalReply(x *filter.Exchange) { f.Response(x) }

func (f *httpFilter) Finish(x *filter.Exchange) { f.applyPendingMetadata(x) }

// displayName returns the filter's name without the parts that istiod adds to
// the name of a TrafficExtension.
func (f *httpFilter) displayName() string {
	name, _, _ := strings.Cut(f.Name()[strings.LastIndexByte(f.Name(), '/')+1:], "~")
	return name
}

// warn logs a warning. It logs at most one line per second, because a script
// runs for every request.
func (f *httpFilter) warn(text, key string, value any) {
	now := time.Now().Unix()
	if last := f.lastWarningUnix.Load(); last != now && f.lastWarningUnix.CompareAndSwap(last, now) {
		f.deps.Log.Warn(text, "filter", f.Name(), key, value)
	}
}

// canonicalFilterName is Envoy's name for the Lua filter. Route metadata is
// looked up in this namespace if there is none under the filter's configured
// name.
const canonicalFilterName = "envoy.filters.http.lua"

func (f *httpFilter) luaFilterMetadata(m *corev3.Metadata) *structpb.Struct {
	return cmp.Or(m.GetFilterMetadata()[f.Name()], m.GetFilterMetadata()[canonicalFilterName])
}
