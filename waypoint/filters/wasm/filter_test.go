package wasm

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// TestOnlyFailOpenBypassesUnavailablePlugin verifies that traffic bypasses an
// unavailable Wasm plugin only with FAIL_OPEN, and that the resulting error or
// warning names the plugin.
func TestOnlyFailOpenBypassesUnavailablePlugin(t *testing.T) {
	for _, c := range []struct {
		plugin *wasmv3.PluginConfig
		open   bool
	}{
		{nil, false},
		{&wasmv3.PluginConfig{Name: "p"}, false},
		{&wasmv3.PluginConfig{Name: "p", FailurePolicy: wasmv3.FailurePolicy_FAIL_CLOSED}, false},
		{&wasmv3.PluginConfig{Name: "p", FailurePolicy: wasmv3.FailurePolicy_FAIL_RELOAD}, false},
		{&wasmv3.PluginConfig{Name: "p", FailurePolicy: wasmv3.FailurePolicy_FAIL_OPEN}, true},
		{
			&wasmv3.PluginConfig{Name: "p", FailOpen: true}, true,
		}, //nolint:staticcheck // deprecated, but still sent
		{
			&wasmv3.PluginConfig{Name: "p", FailOpen: true, FailurePolicy: wasmv3.FailurePolicy_FAIL_CLOSED}, false,
		}, //nolint:staticcheck // deprecated, but still sent
	} {
		name := c.plugin.GetName()
		if name == "" {
			name = "filter"
		}
		check := func(kind string, f any, err error) {
			t.Helper()
			if (err == nil) != c.open {
				t.Errorf("%s %v: error = %v, want fail open = %v", kind, c.plugin, err, c.open)
				return
			}
			msg := ""
			if err != nil {
				msg = err.Error()
			} else {
				msg = strings.Join(f.(filter.ConfigWarningReporter).ConfigWarnings(), "")
			}
			if !strings.Contains(msg, `"`+name+`"`) {
				t.Errorf("%s %v: message = %q, want it to name %q", kind, c.plugin, msg, name)
			}
		}
		h, err := NewHTTPCompiler(Options{}).New("filter", &httpv3.Wasm{Config: c.plugin})
		check("HTTP", h, err)
		n, err := NewNetworkFilterCompiler().New("filter", &networkv3.Wasm{Config: c.plugin})
		check("network", n, err)
	}
	if _, err := NewHTTPCompiler(Options{}).New("filter", proto.Message(nil)); err == nil {
		t.Error("New() without a config succeeded, want an error")
	}
}
