package config

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
)

// newLargeAssignment returns the assignment of the sample Service with n
// endpoints in two localities.
func newLargeAssignment(tb testing.TB, n int) *endpointv3.ClusterLoadAssignment {
	tb.Helper()
	cla := &endpointv3.ClusterLoadAssignment{}
	testutil.NoError(tb, proto.Unmarshal(loadSampleResources(tb).Endpoints[helloworldClusterName].Serialized, cla))
	one := cla.Endpoints[0].LbEndpoints[0]
	other := proto.Clone(cla.Endpoints[0]).(*endpointv3.LocalityLbEndpoints)
	other.Locality = &corev3.Locality{Region: "elsewhere"}
	other.Priority = 1
	cla.Endpoints = []*endpointv3.LocalityLbEndpoints{cla.Endpoints[0], other}
	for i, loc := range cla.Endpoints {
		loc.LbEndpoints = nil
		for k := range n / 2 {
			address := fmt.Sprintf("10.%d.%d.%d:5000", 100+i, k/250, k%250+1)
			ep := proto.Clone(one).(*endpointv3.LbEndpoint)
			ep.GetEndpoint().GetAddress().GetEnvoyInternalAddress().
				AddressNameSpecifier = &corev3.EnvoyInternalAddress_ServerListenerName{
				ServerListenerName: "connect_originate",
			}
			ep.GetEndpoint().GetAddress().GetEnvoyInternalAddress().EndpointId = address
			ep.Metadata.FilterMetadata["envoy.filters.listener.original_dst"].Fields["local"] = structpb.NewStringValue(
				address)
			loc.LbEndpoints = append(loc.LbEndpoints, ep)
		}
	}
	return cla
}

func marshalResource(tb testing.TB, m proto.Message) Resource {
	tb.Helper()
	raw, err := proto.Marshal(m)
	testutil.NoError(tb, err)
	return Resource{Serialized: raw}
}

// TestLargeAssignmentRecompilesOnlyChangedEndpoints verifies that an update to
// a large ClusterLoadAssignment recompiles only the changed endpoints, even if
// the endpoints are reordered. The result must equal that of a compilation from
// scratch.
func TestLargeAssignmentRecompilesOnlyChangedEndpoints(t *testing.T) {
	for _, push := range []struct {
		name       string
		change     func(*endpointv3.ClusterLoadAssignment)
		recompiled int
	}{
		{"nothing", func(*endpointv3.ClusterLoadAssignment) {}, 0},
		{"one has another weight", func(a *endpointv3.ClusterLoadAssignment) {
			a.Endpoints[0].LbEndpoints[7].LoadBalancingWeight = wrapperspb.UInt32(5)
		}, 1},
		{"one has gone", func(a *endpointv3.ClusterLoadAssignment) {
			a.Endpoints[0].LbEndpoints = slices.Delete(a.Endpoints[0].LbEndpoints, 3, 4)
		}, 0},
		{"they come in another order", func(a *endpointv3.ClusterLoadAssignment) {
			list := a.Endpoints[0].LbEndpoints
			rand.Shuffle(len(list), func(i, k int) { list[i], list[k] = list[k], list[i] })
		}, 0},
		{
			"a locality has another priority",
			func(a *endpointv3.ClusterLoadAssignment) { a.Endpoints[0].Priority = 2 }, 500,
		},
		{"one is there twice", func(a *endpointv3.ClusterLoadAssignment) {
			a.Endpoints[0].LbEndpoints[0] = proto.Clone(a.Endpoints[0].LbEndpoints[1]).(*endpointv3.LbEndpoint)
		}, 0},
		{"one leads to a listener that is not there", func(a *endpointv3.ClusterLoadAssignment) {
			a.Endpoints[1].LbEndpoints[2].GetEndpoint().GetAddress().GetEnvoyInternalAddress().
				AddressNameSpecifier = &corev3.EnvoyInternalAddress_ServerListenerName{ServerListenerName: "none"}
		}, 1},
	} {
		res, cla := loadSampleResources(t), newLargeAssignment(t, 1000)
		res.Endpoints[helloworldClusterName] = marshalResource(t, cla)
		c, check := New(fakeOptions()), NewResourceValidator()
		before, _ := c.Compile(res)
		push.change(cla)
		r, problems := check.ValidateUpdate(TypeEndpoint, helloworldClusterName, marshalResource(t, cla), Resource{})
		if len(problems) > 0 {
			t.Fatalf("%v: ValidateUpdate() problems = %v, want none", push.name, problems)
		}
		res.Endpoints[helloworldClusterName] = r
		now, report := c.CompileIncrementally(res, Changes{TypeEndpoint: {helloworldClusterName}}), c.Report()

		old := map[*compiled.Endpoint]bool{}
		for _, ep := range before.Clusters[helloworldClusterName].Endpoints {
			old[ep] = true
		}
		recompiled := 0
		for _, ep := range now.Clusters[helloworldClusterName].Endpoints {
			if !old[ep] {
				recompiled++
			}
		}
		if recompiled != push.recompiled {
			t.Errorf("%s: recompiled %d endpoints, want %d", push.name, recompiled, push.recompiled)
		}
		large := largeAssignmentBytes
		largeAssignmentBytes = len(r.Serialized) + 1 // disables splitting
		want, wantReport := New(fakeOptions()).Compile(res)
		largeAssignmentBytes = large
		if dumpConfig(now) != dumpConfig(want) {
			t.Errorf("%s: the config differs from a freshly compiled one:\n%s",
				push.name, golden.Diff(dumpConfig(now), dumpConfig(want)))
		}
		if report.FieldCounts != wantReport.FieldCounts ||
			fmt.Sprint(report.FailClosedResources) != fmt.Sprint(wantReport.FailClosedResources) {
			t.Errorf("%s: the report is %v %v, want %v %v", push.name, report.FieldCounts,
				report.FailClosedResources,
				wantReport.FieldCounts, wantReport.FailClosedResources)
		}
	}
}

// TestTunnelListenerChangeRecompilesEndpoints verifies that removing the
// internal listener connect_originate invalidates the cached endpoints that
// connect through it. Each of these endpoints must be recompiled and get a
// configuration error.
func TestTunnelListenerChangeRecompilesEndpoints(t *testing.T) {
	res := loadSampleResources(t)
	res.Endpoints[helloworldClusterName] = marshalResource(t, newLargeAssignment(t, 1000))
	c := New(fakeOptions())
	c.Compile(res)
	delete(res.Listeners, "connect_originate")
	res.Endpoints[helloworldClusterName] = marshalResource(t, newLargeAssignment(t, 998))
	config := c.CompileIncrementally(res, Changes{
		TypeEndpoint: {helloworldClusterName},
		TypeListener: {"connect_originate"},
	})
	for _, ep := range config.Clusters[helloworldClusterName].Endpoints {
		if ep.ConfigErr == nil {
			t.Fatal("the endpoint is still usable without its tunnel listener, want a ConfigErr")
		}
	}
}

// TestLargeAssignmentReportsInvalidEndpoint verifies that an invalid endpoint
// in a large assignment is reported with the same field path as in a small one.
func TestLargeAssignmentReportsInvalidEndpoint(t *testing.T) {
	cla := newLargeAssignment(t, 1000)
	cla.Endpoints[1].LbEndpoints[4].HostIdentifier = &endpointv3.LbEndpoint_Endpoint{
		Endpoint: &endpointv3.Endpoint{Address: &corev3.Address{
			Address: &corev3.Address_SocketAddress{
				SocketAddress: &corev3.SocketAddress{
					Address:       "a name",
					PortSpecifier: &corev3.SocketAddress_PortValue{PortValue: 80},
				},
			}}},
	}
	check := NewResourceValidator()
	for range 2 { // the second run hits the cache
		problems := check.validateResourceAndChains(TypeEndpoint, helloworldClusterName,
			marshalResource(t, cla).Serialized)
		if len(problems) != 1 ||
			!strings.HasPrefix(problems[0].Field, "endpoints[1].lb_endpoints[4].endpoint.address") {
			t.Errorf("problems = %v, want one in endpoints[1].lb_endpoints[4].endpoint.address", problems)
		}
	}
}

// BenchmarkLargeAssignmentUpdate measures a push that changes one endpoint of a
// large Service.
func BenchmarkLargeAssignmentUpdate(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			res, cla := loadSampleResources(b), newLargeAssignment(b, n)
			var versions [2]Resource
			for i := range versions {
				cla.Endpoints[0].LbEndpoints[n/4].LoadBalancingWeight = wrapperspb.UInt32(uint32(i + 1))
				versions[i] = marshalResource(b, cla)
			}
			c, check := New(fakeOptions()), NewResourceValidator()
			res.Endpoints[helloworldClusterName] = versions[1]
			c.Compile(res)
			check.ValidateUpdate(TypeEndpoint, helloworldClusterName, versions[1], Resource{})
			b.ReportAllocs()
			reportCPUTime(b)
			for i := 0; b.Loop(); i++ {
				r, problems := check.ValidateUpdate(TypeEndpoint, helloworldClusterName, versions[i%2],
					res.Endpoints[helloworldClusterName])
				if len(problems) > 0 {
					b.Fatalf("ValidateUpdate() problems = %v, want none", problems)
				}
				res.Endpoints[helloworldClusterName] = r
				c.CompileIncrementally(res, Changes{TypeEndpoint: {helloworldClusterName}})
			}
		})
	}
}
