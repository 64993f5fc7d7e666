package config

import (
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"sigs.k8s.io/yaml"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	accesslogv3 "github.com/envoyproxy/go-control-plane/envoy/config/accesslog/v3"
	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	netrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// fakeHTTPFilter and fakeNetworkFilter replace the filters that other packages
// compile. They only record their configuration.

type fakeHTTPFilter struct {
	name   string
	config proto.Message
}

func (f *fakeHTTPFilter) Name() string                           { return f.name }
func (f *fakeHTTPFilter) Request(*filter.Exchange) filter.Action { return filter.Continue }

type fakeNetworkFilter struct {
	name   string
	config proto.Message
}

func (f *fakeNetworkFilter) Name() string                        { return f.name }
func (f *fakeNetworkFilter) Connect(*filter.Conn) *filter.Denial { return nil }

const (
	typeHTTPRBAC    = "envoy.extensions.filters.http.rbac.v3.RBAC"
	typeNetworkRBAC = "envoy.extensions.filters.network.rbac.v3.RBAC"
)

func fakeOptions() Options {
	h := func(name string, m proto.Message) (filter.HTTPFilter, error) {
		if r, ok := m.(*rbacv3.RBAC); ok && len(r.GetRules().GetPolicies()) == 0 && r.GetRules() != nil {
			return nil, fmt.Errorf("double: rules without policies")
		}
		if _, ok := m.(*rbacv3.RBAC); ok {
			return fakePolicy{&fakeHTTPFilter{name, m}}, nil
		}
		return &fakeHTTPFilter{name, m}, nil
	}
	n := func(name string, m proto.Message) (filter.NetworkFilter, error) {
		if _, ok := m.(*netrbacv3.RBAC); !ok && m == nil {
			return nil, fmt.Errorf("double: no configuration")
		}
		return &fakeNetworkFilter{name, m}, nil
	}
	per := func(m proto.Message) (any, error) { return m, nil }
	o := Options{
		FilterRegistry: filter.CompilerRegistry{
			HTTP:    map[string]filter.ConfigCompiler[filter.HTTPFilter]{},
			Network: map[string]filter.ConfigCompiler[filter.NetworkFilter]{},
		},
		CompileAccessLogs: func(l []*accesslogv3.AccessLog) ([]filter.AccessLogger, []string, error) {
			return make([]filter.AccessLogger, len(l)), nil, nil
		},
		CompileTracer: func(*hcmv3.HttpConnectionManager) (*tracing.Tracer, []string, error) { return nil, nil, nil },
	}
	for _, t := range []string{
		typeHTTPRBAC, "envoy.extensions.filters.http.set_filter_state.v3.Config",
		"envoy.extensions.filters.http.fault.v3.HTTPFault",
		"envoy.extensions.filters.http.cors.v3.Cors", "stats.PluginConfig",
		"envoy.extensions.filters.http.jwt_authn.v3.JwtAuthentication",
	} {
		o.FilterRegistry.HTTP[t] = filter.ConfigCompiler[filter.HTTPFilter]{New: h, NewPerRouteConfig: per}
	}
	for _, t := range []string{
		typeNetworkRBAC, "envoy.extensions.filters.network.set_filter_state.v3.Config", "stats.PluginConfig",
	} {
		o.FilterRegistry.Network[t] = filter.ConfigCompiler[filter.NetworkFilter]{New: n}
	}
	return o
}

// addJSONResource adds the resource j, the JSON form of an Any, to res under
// the name that it contains.
func addJSONResource(res *Resources, j []byte) error {
	var a anypb.Any
	if err := protojson.Unmarshal(j, &a); err != nil {
		return err
	}
	m, err := a.UnmarshalNew()
	if err != nil {
		return err
	}
	set := res.ByType(a.GetTypeUrl(), true)
	if set == nil {
		return fmt.Errorf("resources of type %s are not compiled", a.GetTypeUrl())
	}
	set[resourceName(m)] = Resource{Serialized: a.GetValue()}
	return nil
}

// resourceName returns the name or cluster_name field of m.
func resourceName(m proto.Message) string {
	fs := m.ProtoReflect().Descriptor().Fields()
	fd := fs.ByName("name")
	if fd == nil {
		fd = fs.ByName("cluster_name")
	}
	return m.ProtoReflect().Get(fd).String()
}

// loadSampleResources returns the resources in testdata, which were captured
// from a real istiod.
func loadSampleResources(t testing.TB) Resources {
	t.Helper()
	var res Resources
	for _, f := range []string{"lds", "cds", "eds"} {
		b, err := os.ReadFile("testdata/" + f + ".json")
		testutil.NoError(t, err)
		var doc struct{ Resources []json.RawMessage }
		testutil.NoError(t, json.Unmarshal(b, &doc))
		for _, r := range doc.Resources {
			if err := addJSONResource(&res, r); err != nil {
				t.Fatalf("parsing %s: %v", f, err)
			}
		}
	}
	return res
}

// addYAMLResources adds the resources of a YAML list to res.
func addYAMLResources(res *Resources, text string) error {
	j, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		return err
	}
	var list []json.RawMessage
	if err := json.Unmarshal(j, &list); err != nil {
		return err
	}
	for _, r := range list {
		if err := addJSONResource(res, r); err != nil {
			return err
		}
	}
	return nil
}

// A fakePolicy is an HTTP RBAC filter that allows every request.
type fakePolicy struct{ *fakeHTTPFilter }

func (fakePolicy) Reevaluate(*filter.Exchange, bool) (*filter.Denial, bool) { return nil, true }
func (fakePolicy) WritesRequestMetadata() bool                              { return false }
func (f fakePolicy) DenyOnly() filter.HTTPFilter                            { return f }
