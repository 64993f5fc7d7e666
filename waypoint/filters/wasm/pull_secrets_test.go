package wasm

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	udpav1 "github.com/cncf/xds/go/udpa/type/v1"
	xdsv3 "github.com/cncf/xds/go/xds/type/v3"
	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	httpv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/wasm/v3"
	networkv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/wasm/v3"
	wasmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/wasm/v3"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestRedactRemovesPullSecret verifies that the pull secret is removed from
// each form of plugin configuration, that nothing else changes, and that the
// secret can be looked up by its name.
func TestRedactRemovesPullSecret(t *testing.T) {
	secrets := &Secrets{}
	plugin := func(env map[string]string) *wasmv3.PluginConfig {
		return &wasmv3.PluginConfig{
			Name: "p",
			Vm: &wasmv3.PluginConfig_VmConfig{VmConfig: &wasmv3.VmConfig{
				Runtime:              "envoy.wasm.runtime.v8",
				EnvironmentVariables: &wasmv3.EnvironmentVariables{KeyValues: env},
			}},
		}
	}
	forms := map[string]func(*wasmv3.PluginConfig) proto.Message{
		"HTTP":    func(c *wasmv3.PluginConfig) proto.Message { return &httpv3.Wasm{Config: c} },
		"network": func(c *wasmv3.PluginConfig) proto.Message { return &networkv3.Wasm{Config: c} },
		"JSON": func(c *wasmv3.PluginConfig) proto.Message {
			return &udpav1.TypedStruct{TypeUrl: "x/y", Value: asStruct(t, c)}
		},
		"new JSON": func(c *wasmv3.PluginConfig) proto.Message {
			return &xdsv3.TypedStruct{TypeUrl: "x/y", Value: asStruct(t, c)}
		},
	}
	for name, form := range forms {
		extension := func(env map[string]string) []byte {
			typed := testutil.Any(form(plugin(env)))
			b, err := proto.MarshalOptions{Deterministic: true}.Marshal(&corev3.TypedExtensionConfig{
				Name:        "ext",
				TypedConfig: typed,
			})
			testutil.NoError(t, err)
			return b
		}
		got := secrets.Redact(extension(map[string]string{
			"ISTIO_META_WASM_IMAGE_PULL_SECRET": "open sesame", "LEVEL": "info",
		}))
		want := extension(map[string]string{
			"ISTIO_META_WASM_IMAGE_PULL_SECRET": secrets.store("open sesame"), "LEVEL": "info",
		})
		a, b := &corev3.TypedExtensionConfig{}, &corev3.TypedExtensionConfig{}
		if err := proto.Unmarshal(got, a); err != nil {
			t.Errorf("%s: decoding the result of Redact(): %v", name, err)
			continue
		}
		if err := proto.Unmarshal(want, b); err != nil {
			t.Errorf("%s: decoding the wanted config: %v", name, err)
			continue
		}
		if !areExtensionConfigsEqual(t, a, b) {
			t.Errorf("%s: Redact() = %v, want %v", name, a, b)
		}
		if strings.Contains(string(got), "sesame") || secrets.pullSecretByName(secrets.store("open sesame")) != "open sesame" {
			t.Errorf("%s: the secret is in the redacted config or not in the store", name)
		}
		if plain := extension(map[string]string{"LEVEL": "info"}); &secrets.Redact(plain)[0] != &plain[0] {
			t.Errorf("%s: Redact() copied an extension without secrets, want the same bytes", name)
		}
	}
	if broken := []byte("\xff " + pullSecretEnv); string(secrets.Redact(broken)) != string(broken) {
		t.Error("Redact() changed bytes that are not an extension config, want them unchanged")
	}
}

func areExtensionConfigsEqual(t *testing.T, a, b *corev3.TypedExtensionConfig) bool {
	t.Helper()
	x, errA := a.GetTypedConfig().UnmarshalNew()
	y, errB := b.GetTypedConfig().UnmarshalNew()
	return errA == nil && errB == nil && proto.Equal(x, y) && a.GetName() == b.GetName()
}

func asStruct(t *testing.T, m proto.Message) *structpb.Struct {
	t.Helper()
	text, err := protojson.Marshal(m)
	testutil.NoError(t, err)
	s := &structpb.Struct{}
	testutil.NoError(t, protojson.Unmarshal(text, s))
	return s
}
