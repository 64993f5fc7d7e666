// Package wasm runs the plugins that a WasmPlugin, a TrafficExtension or an
// EnvoyFilter attaches to a waypoint.
//
// It fetches a module as Istio's agent does (package fetch), adds limits to its
// code (package meter), and runs it on wazero with Proxy-Wasm ABI 0.1.0 to
// 0.2.1. The image oci://gowaypoint.invalid/NAME selects a Go filter that is
// compiled into the binary instead (package extension).
//
// Modules are fetched, compiled and started in the background. Meanwhile, the
// filter reports a [filter.PendingResource], and its chain keeps its previous
// version. If a plugin cannot be loaded or traps, its failure policy applies.
// If it exceeds one of the proxy's limits, the request fails regardless of the
// policy. Network plugins do not run, and reject connections unless they are
// FAIL_OPEN.
//
// The filter responds with 503 and the details wasm_fail_stream,
// wasm_close_stream or overload. It writes the counters wasm.failed and
// wasmcustom.*.
package wasm

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/callerlimit"
	fromprogram "github.com/gowaypoint/gowaypoint/waypoint/filters/extension"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// HTTP returns the compiler for HTTP Wasm plugins.
func HTTP(o Options) filter.Compiler[filter.HTTP] { return newHost(o).compiler() }

func (h *pluginHost) compiler() filter.Compiler[filter.HTTP] {
	return filter.Compiler[filter.HTTP]{
		New: func(name string, config proto.Message) (filter.HTTP, error) {
			c, ok := config.(*httpv3.Wasm)
			if !ok {
				return nil, fmt.Errorf("expected a Wasm filter configuration, but got %T", config)
			}
			f, err := h.compilePluginFilter(name, c.GetConfig())
			if err == nil {
				return f, nil
			}
			err = fmt.Errorf("plugin %q: %w", pluginDisplayName(name, c.GetConfig()), err)
			if !failsOpen(c.GetConfig()) {
				return nil, err
			}
			a := newSkippedPlugin(name, err.Error()+"; the failure policy is FAIL_OPEN, so requests skip the plugin")
			var waitErr *pluginNotReadyError
			if errors.As(err, &waitErr) {
				a.changeNotification = waitErr.readyNotification
			}
			return a, nil
		},
	}
}

// compilePluginFilter returns the filter for the plugin configuration c. It
// returns a *pluginNotReadyError while the module is being fetched or the
// plugin is starting, and if either has failed.
func (h *pluginHost) compilePluginFilter(name string, c *wasmv3.PluginConfig) (filter.HTTP, error) {
	if builtIn, ok := extensionName(c); ok {
		return h.compileExtension(name, builtIn, c)
	}
	config, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if err != nil {
		return nil, err
	}
	key := name + "\x00" + string(config)
	// A running plugin no longer depends on its file or registry.
	if f := h.runningPluginsByConfig.Find(key); f != nil {
		return f, nil
	}
	source, inline, err := h.moduleSource(c.GetVmConfig())
	if err != nil {
		return nil, err
	}
	if h.SkipModuleFetch {
		return newSkippedPlugin(name), nil
	}
	l := h.loadModule(pluginDisplayName(name, c), source, inline, c.GetVmConfig())
	tries, got := l.resultVersion.Load(), l.result.Load()
	pending := &filter.PendingResource{
		Description: "the module of plugin " + pluginDisplayName(name, c),
		IsDone:      func() bool { return l.resultVersion.Load() != tries },
	}
	switch {
	case got == nil:
		pending.BlocksConfigPush = true
		return nil, &pluginNotReadyError{errors.New("the module is still being fetched"), pending}
	case got.err != nil:
		return nil, &pluginNotReadyError{fmt.Errorf("failed to fetch the module: %w", got.err), pending}
	}
	f, err := h.startFilter(startupKey{key, got.module}, pluginDisplayName(name, c),
		func(s *pluginStartup) (filter.HTTP, error) {
			p, err := newPlugin(h, got.module, pluginDisplayName(name, c), c)
			if err != nil {
				return nil, err
			}
			f := &httpFilter{
				Named: filter.Named(name), plugin: p, failOpen: failsOpen(c), pluginStartup: s, moduleLoad: l,
			}
			runtime.AddCleanup(f, (*plugin).shutDown, p)
			return f, nil
		})
	if running, ok := f.(*httpFilter); ok {
		return h.runningPluginsByConfig.GetOrCreate(key, func() (*httpFilter, error) { return running, nil })
	}
	if waitErr, ok := errors.AsType[*pluginNotReadyError](err); ok {
		// The module stays loaded for as long as the chain waits for the
		// plugin.
		over := waitErr.readyNotification.IsDone
		waitErr.readyNotification.IsDone = func() bool { return over() || pending.IsDone() }
	}
	return nil, err
}

// httpFilter is the HTTP filter that runs a plugin. Filter chains with the same
// plugin configuration share it.
type httpFilter struct {
	filter.Named
	plugin   *plugin
	failOpen bool
	// moduleLoad keeps the module cached while the filter is in use, so that a
	// new configuration of the plugin does not need the registry.
	moduleLoad    *moduleLoad
	pluginStartup *pluginStartup
}

// Notes lists the unimplemented host functions that the plugin has called.
func (f *httpFilter) Notes() []string { return f.plugin.module.unimplementedFuncWarnings() }

// Pending returns a notification that fires when the Wasm plugin calls an
// unimplemented host function for the first time. The proxy then compiles the
// configuration again, so that the function is reported as unsupported.
func (f *httpFilter) Pending() *filter.PendingResource {
	m := f.plugin.module
	known := m.calledUnimplementedCount.Load()
	return &filter.PendingResource{
		Description: "nothing", IsDone: func() bool { return m.calledUnimplementedCount.Load() != known },
	}
}

// extensionImagePrefix starts the image URL of a plugin that is a Go filter
// compiled into the binary. The host name can never exist (RFC 6761).
const extensionImagePrefix = "oci://gowaypoint.invalid/"

// extensionName returns the name of the compiled-in extension that the plugin's
// image URL selects. It returns false if the URL refers to a Wasm module.
func extensionName(plugin *wasmv3.PluginConfig) (name string, ok bool) {
	name, ok = strings.CutPrefix(plugin.GetVmConfig().GetCode().GetRemote().GetHttpUri().GetUri(), extensionImagePrefix)
	name, _, _ = strings.Cut(name, "@")
	name, _, _ = strings.Cut(name, ":")
	return name, ok
}

// compileExtension returns the filter for a Go extension that is built into the
// binary and selected by a WasmPlugin's image URL. The first argument is the
// filter's name, and the second is the extension's name.
func (h *pluginHost) compileExtension(name, extension string, plugin *wasmv3.PluginConfig) (filter.HTTP, error) {
	config := &wrapperspb.StringValue{}
	if c := plugin.GetConfiguration(); c != nil {
		if err := c.UnmarshalTo(config); err != nil {
			return nil, fmt.Errorf("configuration: %w", err)
		}
	}
	var names []string
	for _, e := range h.Extensions {
		if e.Name() == extension {
			// The key omits the resource version, so that only a change of
			// pluginConfig resets the filter's state.
			key := startupKey{
				config: strings.Join([]string{name, plugin.GetName(), extension, config.GetValue()}, "\x00"),
			}
			return h.startFilter(key, pluginDisplayName(name, plugin), func(s *pluginStartup) (filter.HTTP, error) {
				f, err := fromprogram.New(name, extension, e, []byte(config.GetValue()), h.Log)
				if err == nil {
					fromprogram.KeepAliveWithFilter(f, s)
				}
				return f, err
			})
		}
		names = append(names, e.Name())
	}
	if h.RateLimits != nil && extension == callerlimit.Name {
		f, err := fromprogram.New(name, extension, h.RateLimits.Extension(pluginDisplayName(name, plugin)),
			[]byte(config.GetValue()), h.Log)
		if err != nil {
			return nil, err
		}
		return filter.NonAccessControlFilter{HTTP: f}, nil
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("unknown extension %q: this binary has no compiled-in extensions", extension)
	}
	return nil, fmt.Errorf("unknown extension %q: this binary includes %s", extension, strings.Join(names, ", "))
}

// Network returns the compiler for network Wasm plugins. These plugins do not
// run, so the compiler returns an error unless the failure policy is FAIL_OPEN.
func Network() filter.Compiler[filter.Network] {
	return filter.Compiler[filter.Network]{
		New: func(name string, config proto.Message) (filter.Network, error) {
			c, ok := config.(*networkv3.Wasm)
			if !ok {
				return nil, fmt.Errorf("expected a Wasm filter configuration, but got %T", config)
			}
			if !failsOpen(c.GetConfig()) {
				return nil, fmt.Errorf("plugin %q: TCP Wasm plugins are not supported, and the failure policy is "+
					"not FAIL_OPEN, so connections are rejected", pluginDisplayName(name, c.GetConfig()))
			}
			return newSkippedPlugin(name,
				fmt.Sprintf("plugin %q: TCP Wasm plugins are not supported; the failure policy is FAIL_OPEN, so "+
					"connections skip the plugin", pluginDisplayName(name, c.GetConfig()))), nil
		},
	}
}

// pluginDisplayName returns the plugin's name for logs and error messages.
func pluginDisplayName(name string, plugin *wasmv3.PluginConfig) string {
	// istiod appends the resource kind.
	name, _, _ = strings.Cut(cmp.Or(plugin.GetName(), name), "~")
	return name
}

func failsOpen(plugin *wasmv3.PluginConfig) bool {
	return plugin.GetFailurePolicy() == wasmv3.FailurePolicy_FAIL_OPEN ||
		plugin.GetFailurePolicy() == wasmv3.FailurePolicy_UNSPECIFIED &&
			plugin.GetFailOpen() //nolint:staticcheck // deprecated, but older istiod sends it
}

// A skippedPlugin is a no-op filter that replaces a plugin that does not run.
type skippedPlugin struct {
	filter.Noop
	changeNotification *filter.PendingResource
}

func newSkippedPlugin(name string, notes ...string) *skippedPlugin {
	return &skippedPlugin{Noop: filter.Noop{Named: filter.Named(name), NoteList: notes}}
}

func (f *skippedPlugin) Pending() *filter.PendingResource { return f.changeNotification }
