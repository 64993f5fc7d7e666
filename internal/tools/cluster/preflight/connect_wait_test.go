package preflight

import (
	"reflect"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestWithoutConnectWait(t *testing.T) {
	const (
		pool = `"upstream_config": {"name": "pool", "typed_config": {
			"@type": "type.googleapis.com/envoy.extensions.filters.network.istio_hbone.v3alpha.ConnectionPoolConfig"}}`
		socket = `{"name": "hbone", "typed_config": {"@type": "type.googleapis.com/udpa.type.v1.TypedStruct",
			"type_url": "type.googleapis.com/envoy.extensions.filters.network.istio_hbone.v3alpha.UpstreamConfig",
			"value": {"passthrough_metadata": [{"name": "istio"}]}}}`
		internalSocket = `{"name": "internal_upstream", "typed_config": {"@type": "` + internalUpstreamType + `",
			"passthrough_metadata": [{"name": "istio"}],
			"transport_socket": {"name": "raw_buffer", "typed_config": {"@type": "` + rawBufferType + `"}}}}`
		otherPool = `"upstream_config": {"name": "pool", "typed_config": {"@type": "type.googleapis.com/other.Pool"}}`
	)
	for _, tt := range []struct{ name, cluster, want string }{
		{"pool", `{"name": "a", ` + pool + `}`, `{"name": "a"}`},
		{
			"cluster of a Service",
			`{"transport_socket_matches": [{"name": "hbone", "transport_socket": ` + socket + `},
				{"name": "default", "transport_socket": {"name": "usual"}}], ` + pool + `}`,
			`{"transport_socket": {"name": "usual"}}`,
		},
		{"only socket", `{"transport_socket": ` + socket + `}`, `{"transport_socket": ` + internalSocket + `}`},
		{
			"another pool is still reported",
			`{"transport_socket": ` + socket + `, ` + otherPool + `}`,
			`{"transport_socket": ` + internalSocket + `, ` + otherPool + `}`,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			raw, err := withoutConnectWait([]byte(tt.cluster))
			testutil.NoError(t, err)
			got, err := decodeTree(raw)
			testutil.NoError(t, err)
			want, err := decodeTree([]byte(tt.want))
			testutil.NoError(t, err)
			if !reflect.DeepEqual(got, want) {
				t.Errorf("withoutConnectWait() = %s, want %s", raw, tt.want)
			}
		})
	}
}
