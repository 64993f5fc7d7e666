package controlplane

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/tools/demo/manifests"
	"github.com/gowaypoint/gowaypoint/xdsclient"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	luav3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/lua/v3"
	httpwasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"
)

// pluginFilters returns the filters for the WasmPlugins that apply to s in the
// given phases, ordered by phase and then by descending priority.
func (b *xdsBuilder) pluginFilters(s *manifests.Service, phases ...string) (out []*hcmv3.HttpFilter) {
	list := slices.DeleteFunc(b.mesh.PluginsFor(s), func(p manifests.Plugin) bool {
		return !slices.Contains(phases, p.Phase)
	})
	slices.SortStableFunc(list, func(p, q manifests.Plugin) int {
		return cmp.Compare(slices.Index(phases, p.Phase), slices.Index(phases, q.Phase))
	})
	for _, p := range list {
		if p.URL == "" {
			script := &luav3.Lua{DefaultSourceCode: inlineString(p.LuaSource)}
			out = append(out, b.pluginFilter("extensions.istio.io/trafficextension/"+p.Namespace+"."+p.Name, script))
			continue
		}
		policy := wasmv3.FailurePolicy_FAIL_CLOSED
		if p.FailOpen {
			policy = wasmv3.FailurePolicy_FAIL_OPEN
		}
		name := p.Namespace + "." + p.Name
		out = append(out,
			b.pluginFilter("extensions.istio.io/wasmplugin/"+name, &httpwasmv3.Wasm{Config: &wasmv3.PluginConfig{
				Name:          name,
				FailurePolicy: policy,
				Configuration: b.marshalAny(wrapperspb.String(p.ConfigJSON)),
				Vm: &wasmv3.PluginConfig_VmConfig{
					VmConfig: &wasmv3.VmConfig{Runtime: "envoy.wasm.runtime.v8", Code: wasmModuleSource(p.URL)},
				},
			}}))
	}
	return out
}

// pluginFilter adds config as a separate resource (ECDS), as istiod does, and
// returns a filter that refers to it. The proxy can then update the plugin
// independently of its filter chain.
func (b *xdsBuilder) pluginFilter(name string, config proto.Message) *hcmv3.HttpFilter {
	packed := b.marshalAny(config)
	b.out.add(xdsclient.TypeExtensionConfig, name, &corev3.TypedExtensionConfig{Name: name, TypedConfig: packed})
	source := &corev3.ExtensionConfigSource{
		ConfigSource: &corev3.ConfigSource{
			ConfigSourceSpecifier: &corev3.ConfigSource_Ads{Ads: &corev3.AggregatedConfigSource{}},
		},
		TypeUrls: []string{packed.GetTypeUrl()},
	}
	return &hcmv3.HttpFilter{Name: name, ConfigType: &hcmv3.HttpFilter_ConfigDiscovery{ConfigDiscovery: source}}
}

// wasmModuleSource returns the data source for the Wasm module at url.
func wasmModuleSource(url string) *corev3.AsyncDataSource {
	if file, ok := strings.CutPrefix(url, "file://"); ok {
		return &corev3.AsyncDataSource{
			Specifier: &corev3.AsyncDataSource_Local{
				Local: &corev3.DataSource{Specifier: &corev3.DataSource_Filename{Filename: file}},
			},
		}
	}
	return &corev3.AsyncDataSource{
		Specifier: &corev3.AsyncDataSource_Remote{Remote: &corev3.RemoteDataSource{HttpUri: &corev3.HttpUri{
			Uri:              url,
			Timeout:          durationpb.New(30e9),
			HttpUpstreamType: &corev3.HttpUri_Cluster{Cluster: "_"},
		}}},
	}
}
