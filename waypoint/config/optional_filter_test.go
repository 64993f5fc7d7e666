package config

import (
	"net/netip"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/builtin"
	// fields.txt lists its configuration.
	_ "github.com/gowaypoint/gowaypoint/waypoint/filters/compressor/brotli"
	"github.com/gowaypoint/gowaypoint/waypoint/xds/xdsfields"

	xdstype "github.com/cncf/xds/go/udpa/type/v1"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	routev3 "github.com/envoyproxy/go-control-plane/envoy/config/route/v3"
	routerv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/router/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
)

// newEmptyFilterConfigOfType returns an empty TypedStruct configuration of the
// named type.
func newEmptyFilterConfigOfType(t *testing.T, name string) *anypb.Any {
	t.Helper()
	return testutil.Any(&xdstype.TypedStruct{TypeUrl: "type.googleapis.com/" + name, Value: &structpb.Struct{}})
}

func compileFiltersAndReturnError(t *testing.T, fs ...*hcmv3.HttpFilter) error {
	t.Helper()
	hcm := &hcmv3.HttpConnectionManager{
		StatPrefix:     "x",
		RouteSpecifier: &hcmv3.HttpConnectionManager_RouteConfig{RouteConfig: &routev3.RouteConfiguration{Name: "r"}},
		HttpFilters: append(fs, &hcmv3.HttpFilter{Name: "router",
			ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: testutil.Any(&routerv3.Router{})}}),
	}
	opt := fakeOptions()
	opt.FilterRegistry = builtin.NewFilterRegistry(builtin.Dependencies{Stats: &metrics.Stats{},
		MeshMetrics: &metrics.Mesh{},
		LookupPeer:  func(netip.Addr) *telemetry.Peer { return nil }})
	ch := New(opt).newResourceGraph(&Resources{}).compileChain(&listenerv3.FilterChain{Name: "c",
		Filters: []*listenerv3.Filter{
			{Name: "hcm", ConfigType: &listenerv3.Filter_TypedConfig{TypedConfig: testutil.Any(hcm)}}}}, nil)
	return ch.runtimeChain.ConfigErr
}

// TestOptionalUnsupportedFilterFailsClosed verifies that an unimplemented
// filter makes its chain fail closed even with is_optional, because the filter
// might deny requests.
func TestOptionalUnsupportedFilterFailsClosed(t *testing.T) {
	testutil.NoError(t, compileFiltersAndReturnError(t))
	types := []string{"example.com.unknown.Filter"}
	for name, r := range xdsfields.Load().ExtensionTypeRules {
		if r.SupportLevel == xdsfields.FailClosed && strings.HasPrefix(name, "envoy.extensions.filters.http.") {
			types = append(types, name)
		}
	}
	for _, name := range types {
		err := compileFiltersAndReturnError(t, &hcmv3.HttpFilter{
			Name:       "f",
			IsOptional: true,
			ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: newEmptyFilterConfigOfType(t, name)},
		})
		if err == nil || !strings.Contains(err.Error(), name+" is not supported") {
			t.Errorf(`compiling %s: error = %v, want "is not supported"`, name, err)
		}
	}
	inert := "envoy.extensions.filters.http.dynamic_forward_proxy.v3.FilterConfig"
	if err := compileFiltersAndReturnError(t, &hcmv3.HttpFilter{Name: "f",
		ConfigType: &hcmv3.HttpFilter_TypedConfig{TypedConfig: newEmptyFilterConfigOfType(t, inert)}}); err != nil {
		t.Errorf("compiling %s: %v", inert, err)
	}
}

// TestBuiltInFiltersAreNotListedAsUnsupported verifies that no built-in filter
// is listed in fields.txt as an entirely unsupported type.
func TestBuiltInFiltersAreNotListedAsUnsupported(t *testing.T) {
	r := builtin.NewFilterRegistry(builtin.Dependencies{})
	for name, line := range xdsfields.Load().ExtensionTypeRules {
		_, http := r.HTTP[name]
		_, network := r.Network[name]
		if (http || network) && line.SupportLevel == xdsfields.FailClosed {
			t.Errorf("%s is built in; replace its line with one line per field", name)
		}
	}
}
