// Package wasm runs plugins that people attach to waypoints: by WasmPlugin, TrafficExtension, or EnvoyFilter.
//
// What it does: fetches a plugin's module as Istio's agent does for Envoy (package fetch), and calls it with each request and its answer (proxy-wasm, ABI 0.1.0 to
// 0.2.1), on wazero. A plugin that computes without end, or takes all of its memory, ends with its request; see package meter. An image
// oci://gowaypoint.invalid/NAME is a filter in Go that the program has compiled in (package extend).
//
// A plugin that cannot be had or run obeys its failure policy: with FAIL_OPEN requests pass without it, otherwise nobody does. While a new version is being
// fetched the old one serves. A push with a plugin that was not there before waits for it, for 20 seconds at most.
//
// Configured by: envoy.extensions.filters.http.wasm.v3.Wasm (config.name, root_id, configuration, failure_policy, fail_open; of vm_config: vm_id, code, configuration,
// environment_variables). Refuses: network plugins (envoy.extensions.filters.network.wasm.v3.Wasm) whose policy is not FAIL_OPEN. Notes: plugins that requests pass
// without, and functions that a plugin has called in vain.
//
// Writes: whatever the plugin does; answers with its own details; 503 with details wasm_fail_stream and wasm_close_stream; the counter wasm.failed; counters wasmcustom.*.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package wasm

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"weak"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/filter/callerlimit"
	fromprogram "github.com/gowaypoint/gowaypoint/waypoint/filter/extension"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// HTTP returns the compiler of HTTP plugins.
func HTTP(o Options) filter.Compiler[filter.HTTP] { return newHost(o).compiler() }

func (h *host) compiler() filter.Compiler[filter.HTTP] {
	return filter.Compiler[filter.HTTP]{
		New: func(name string, config proto.Message) (filter.HTTP, error) {
			c, ok := config.(*httpv3.Wasm)
			if !ok {
				return nil, fmt.Errorf("configuration is a %T, not a Wasm", config)
			}
			f, err := h.compile(name, c.GetConfig())
			if err == nil {
				return f, nil
			}
			err = fmt.Errorf("plugin %q: %w", called(name, c.GetConfig()), err)
			if !failsOpen(c.GetConfig()) {
				return nil, err
			}
			a := newAbsent(name, err.Error()+"; the failure policy is FAIL_OPEN, so requests skip the plugin")
			var waits *waitError
			if errors.As(err, &waits) {
				a.pending = waits.pending
			}
			return a, nil
		},
	}
}

// compile makes the filter of a plugin.
func (h *host) compile(name string, c *wasmv3.PluginConfig) (filter.HTTP, error) {
	if builtIn, ok := extensionOf(c); ok {
		return h.extension(name, builtIn, c)
	}
	config, err := proto.MarshalOptions{Deterministic: true}.Marshal(c)
	if err != nil {
		return nil, err
	}
	key := name + "\x00" + string(config)
	h.mu.Lock()
	defer h.mu.Unlock()
	if f := h.filters[key].Value(); f != nil {
		return f, nil
	}
	source, inline, err := h.source(c.GetVmConfig())
	if err != nil {
		return nil, err
	}
	if h.Offline {
		return newAbsent(name), nil
	}
	l := h.load(called(name, c), source, inline, c.GetVmConfig())
	tries, got := l.tries.Load(), l.state.Load()
	pending := &filter.Pending{What: "the module of plugin " + called(name, c), Over: func() bool { return l.tries.Load() != tries }}
	last := h.last[name].Value()
	switch {
	case got == nil && last != nil:
		return &bridge{last, pending}, nil
	case got == nil:
		pending.Holds = true
		return nil, &waitError{errors.New("the module is still being fetched"), pending}
	case got.err != nil:
		return nil, &waitError{fmt.Errorf("failed to fetch the module: %w", got.err), pending}
	}
	p, err := newPlugin(h, got.module, called(name, c), c)
	if err != nil {
		return nil, err
	}
	f := &httpFilter{Named: filter.Named(name), plugin: p, open: failsOpen(c), loading: l}
	runtime.AddCleanup(f, (*plugin).end, p)
	for key, old := range h.filters {
		if old.Value() == nil {
			delete(h.filters, key)
		}
	}
	h.filters[key], h.last[name] = weak.Make(f), weak.Make(f)
	return f, nil
}

// waitError is why there is no filter yet.
type waitError struct {
	error
	pending *filter.Pending
}

func (e *waitError) Unwrap() error            { return e.error }
func (e *waitError) Pending() *filter.Pending { return e.pending }

// bridge is the plugin from before, which serves while the module of the new one is being fetched.
type bridge struct {
	*httpFilter
	pending *filter.Pending
}

func (b *bridge) Pending() *filter.Pending { return b.pending }

func (b *bridge) Notes() []string {
	return append(b.httpFilter.Notes(), "the previous version of the plugin stays active while the new module is being fetched")
}

// httpFilter is a plugin's place in chains.
type httpFilter struct {
	filter.Named
	plugin *plugin
	open   bool
	// loading keeps the module known for as long as it is used: another configuration of the plugin needs no registry.
	loading *loading
}

// Notes are the functions that the plugin has called in vain.
func (f *httpFilter) Notes() []string { return f.plugin.module.notes() }

// Pending implements what [filter.Pending] says: the notes have changed when the plugin has missed another function.
func (f *httpFilter) Pending() *filter.Pending {
	m := f.plugin.module
	known := m.misses.Load()
	return &filter.Pending{What: "nothing", Over: func() bool { return m.misses.Load() != known }}
}

// here begins the image of a plugin that is a filter of the program's own. No such host exists, ever (RFC 6761).
const here = "oci://gowaypoint.invalid/"

// extensionOf returns the name of the extension that a plugin asks for. ok: it asks for one.
func extensionOf(plugin *wasmv3.PluginConfig) (name string, ok bool) {
	name, ok = strings.CutPrefix(plugin.GetVmConfig().GetCode().GetRemote().GetHttpUri().GetUri(), here)
	name, _, _ = strings.Cut(name, "@")
	name, _, _ = strings.Cut(name, ":")
	return name, ok
}

// extension makes the filter of an extension.
func (h *host) extension(name, extension string, plugin *wasmv3.PluginConfig) (filter.HTTP, error) {
	config := &wrapperspb.StringValue{}
	if c := plugin.GetConfiguration(); c != nil {
		if err := c.UnmarshalTo(config); err != nil {
			return nil, fmt.Errorf("configuration: %w", err)
		}
	}
	var names []string
	for _, e := range h.Extensions {
		if e.Name() == extension {
			return fromprogram.New(name, extension, e, []byte(config.GetValue()), h.Log)
		}
		names = append(names, e.Name())
	}
	if h.RateLimits != nil && extension == callerlimit.Name {
		f, err := fromprogram.New(name, extension, h.RateLimits.Extension(called(name, plugin)), []byte(config.GetValue()), h.Log)
		if err != nil {
			return nil, err
		}
		return filter.Passive{HTTP: f}, nil
	}
	if len(names) == 0 {
		return nil, fmt.Errorf("unknown extension %q: this binary has no compiled-in extensions", extension)
	}
	return nil, fmt.Errorf("unknown extension %q: this binary includes %s", extension, strings.Join(names, ", "))
}

// Network returns the compiler of network plugins, which do not run here.
func Network() filter.Compiler[filter.Network] {
	return filter.Compiler[filter.Network]{
		New: func(name string, config proto.Message) (filter.Network, error) {
			c, ok := config.(*networkv3.Wasm)
			if !ok {
				return nil, fmt.Errorf("configuration is a %T, not a Wasm", config)
			}
			if !failsOpen(c.GetConfig()) {
				return nil, fmt.Errorf("plugin %q: TCP Wasm plugins are not supported, and the failure policy is not FAIL_OPEN, so connections are rejected", called(name, c.GetConfig()))
			}
			return newAbsent(name, fmt.Sprintf("plugin %q: TCP Wasm plugins are not supported; the failure policy is FAIL_OPEN, so connections skip the plugin", called(name, c.GetConfig()))), nil
		},
	}
}

// called is the plugin's name for people.
func called(name string, plugin *wasmv3.PluginConfig) string {
	name, _, _ = strings.Cut(cmp.Or(plugin.GetName(), name), "~") // behind it istiod says of what kind the manifest was
	return name
}

func failsOpen(plugin *wasmv3.PluginConfig) bool {
	return plugin.GetFailurePolicy() == wasmv3.FailurePolicy_FAIL_OPEN ||
		plugin.GetFailurePolicy() == wasmv3.FailurePolicy_UNSPECIFIED && plugin.GetFailOpen() //nolint:staticcheck // deprecated, and what older ones of istiod send
}

// absent is a plugin that all pass without.
type absent struct {
	filter.Inert
	pending *filter.Pending
}

func newAbsent(name string, notes ...string) *absent {
	return &absent{Inert: filter.Inert{Named: filter.Named(name), Noted: notes}}
}

func (f *absent) Pending() *filter.Pending { return f.pending }
