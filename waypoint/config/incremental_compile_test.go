package config

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	clusterv3 "github.com/envoyproxy/go-control-plane/envoy/config/cluster/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

const helloworldClusterName = "inbound-vip|5000|http|helloworld.default.svc.cluster.local"

// editResource decodes the named resource of set, applies change, and stores
// the result in set.
func editResource[T proto.Message](t testing.TB, set ResourceSet, name string, into T, change func(T)) {
	t.Helper()
	testutil.NoError(t, proto.Unmarshal(set[name].Serialized, into))
	change(into)
	raw, err := proto.Marshal(into)
	testutil.NoError(t, err)
	set[name] = Resource{Serialized: raw}
}

func chainsByName(config *compiled.Config) map[string]*compiled.Chain {
	out := map[string]*compiled.Chain{}
	config.Clusters["main_internal"].InternalListener.Addresses.ForEach(func(_ netip.Prefix, m *compiled.PortMatch) {
		for _, leaf := range m.Ports {
			for _, c := range []*compiled.Chain{leaf.Chain, leaf.H2C, leaf.Default} {
				if c != nil {
					out[c.Name] = c
				}
			}
		}
	})
	return out
}

// TestPushRecompilesOnlyAffectedParts verifies that a push recompiles the parts
// that it affects, and that all other parts keep their pointers.
func TestPushRecompilesOnlyAffectedParts(t *testing.T) {
	const service7000, service9000 = "inbound-vip|7000|http|helloworld.default.svc.cluster.local",
		"inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"
	for _, push := range []struct {
		desc       string
		typeURL    string
		name       string
		change     func(ResourceSet)
		recompiled []string
	}{
		{"a service has an endpoint less", TypeEndpoint, helloworldClusterName, func(s ResourceSet) {
			editResource(t, s, helloworldClusterName, &endpointv3.ClusterLoadAssignment{},
				func(m *endpointv3.ClusterLoadAssignment) {
					m.Endpoints[0].LbEndpoints = m.Endpoints[0].LbEndpoints[:1]
				})
		}, []string{"cluster " + helloworldClusterName}},
		{"a service has another connect timeout", TypeCluster, helloworldClusterName, func(s ResourceSet) {
			editResource(t, s, helloworldClusterName, &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
				m.ConnectTimeout = durationpb.New(time.Minute)
			})
		}, []string{"cluster " + helloworldClusterName}},
		{"a filter of a service has another name", TypeListener, "main_internal", func(s ResourceSet) {
			editResource(t, s, "main_internal", &listenerv3.Listener{}, func(l *listenerv3.Listener) {
				for _, fc := range l.FilterChains {
					if fc.GetName() == helloworldClusterName {
						fc.Filters[0].Name = "renamed"
					}
				}
			})
		}, []string{"chain " + helloworldClusterName, "cluster main_internal"}}, // The cluster refers to the listener.
		{"tunnels lead to another port", TypeCluster, "connect_originate", func(s ResourceSet) {
			editResource(t, s, "connect_originate", &clusterv3.Cluster{}, func(m *clusterv3.Cluster) {
				m.GetOriginalDstLbConfig().UpstreamPortOverride.Value = 15009
			})
		}, []string{
			"cluster connect_originate", "cluster encap", "cluster " + helloworldClusterName, "cluster " + service7000,
			"cluster " + service9000,
		}},
		{"tunnels begin in another way", TypeListener, "connect_originate", func(s ResourceSet) {
			editResource(t, s, "connect_originate", &listenerv3.Listener{}, func(l *listenerv3.Listener) {
				l.FilterChains[0].Filters[0].Name = "x"
			})
		}, []string{
			"cluster encap", "cluster " + helloworldClusterName, "cluster " + service7000, "cluster " + service9000,
		}},
		{"the HBONE port has another filter name", TypeListener, "connect_terminate", func(s ResourceSet) {
			editResource(t, s, "connect_terminate", &listenerv3.Listener{}, func(l *listenerv3.Listener) {
				l.FilterChains[0].Filters[0].Name = "x"
			})
		}, []string{"listener connect_terminate"}},
		{
			"a service goes", TypeCluster, helloworldClusterName,
			func(s ResourceSet) { delete(s, helloworldClusterName) }, nil,
		},
		{"everything comes again as it was", TypeListener, "main_internal", func(s ResourceSet) {
			for name, r := range s {
				s[name] = Resource{Serialized: slices.Clone(r.Serialized)}
			}
		}, nil},
	} {
		for _, hinted := range []bool{true, false} {
			c, res := New(fakeOptions()), loadSampleResources(t)
			before, _ := c.Compile(res)
			was := dumpConfig(before)
			push.change(res.ByType(push.typeURL, false))
			var now *compiled.Config
			if hinted {
				now = c.CompileIncrementally(res, Changes{push.typeURL: {push.name}})
			} else {
				now, _ = c.Compile(res)
			}
			if got := recompiledResourceNames(before, now); !slices.Equal(got, push.recompiled) {
				t.Errorf("%s: recompiled resources = %v, want %v", push.desc, got, push.recompiled)
			}
			if now.Version != before.Version+1 || dumpConfig(before) != was {
				t.Errorf("%s: the previous config changed or the version did not advance by one", push.desc)
			}
			if want, _ := New(fakeOptions()).Compile(res); dumpConfig(now) != dumpConfig(want) {
				t.Errorf("%s: the config differs from a freshly compiled one:\n%s",
					push.desc, golden.Diff(dumpConfig(now), dumpConfig(want)))
			}
		}
	}
}

// recompiledResourceNames returns the names of the parts of the second
// configuration, such as filter chains and clusters, that were recompiled
// instead of being reused from the first. It compares their pointers.
func recompiledResourceNames(a, b *compiled.Config) []string {
	var out []string
	old, now := chainsByName(a), chainsByName(b)
	for name := range now {
		if old[name] != now[name] {
			out = append(out, "chain "+name)
		}
	}
	for name, c := range b.Clusters {
		if a.Clusters[name] != c {
			out = append(out, "cluster "+name)
		}
	}
	for i, l := range b.Listeners {
		if a.Listeners[i] != l {
			out = append(out, "listener "+l.Name)
		}
	}
	slices.Sort(out)
	return out
}

func TestClusterIsWarmOnceEndpointsArrive(t *testing.T) {
	c := New(fakeOptions())
	res := loadSampleResources(t)
	cla := res.Endpoints[helloworldClusterName]
	delete(res.Endpoints, helloworldClusterName)
	config, _ := c.Compile(res)
	if config.Clusters[helloworldClusterName].Warm {
		t.Error("the cluster is warm without endpoints, want it warming")
	}
	res.Endpoints[helloworldClusterName] = cla
	config, _ = c.Compile(res)
	if !config.Clusters[helloworldClusterName].Warm || len(config.Clusters[helloworldClusterName].Endpoints) != 2 {
		t.Error("the cluster is not warm with two endpoints, want it warm")
	}
	// Sent instead of a removal.
	res.Endpoints[helloworldClusterName] = Resource{Serialized: []byte{}}
	config, _ = c.Compile(res)
	if !config.Clusters[helloworldClusterName].Warm || len(config.Clusters[helloworldClusterName].Endpoints) != 0 {
		t.Error("the cluster is not warm and empty after an empty assignment, want both")
	}
}

func TestRemovedResourcesAreForgotten(t *testing.T) {
	c := New(fakeOptions())
	res := loadSampleResources(t)
	c.Compile(res)
	delete(res.Clusters, helloworldClusterName)
	delete(res.Listeners, "connect_originate")
	config, _ := c.Compile(res)
	if config.Clusters[helloworldClusterName] != nil || slices.Contains(c.EDSNames(), helloworldClusterName) {
		t.Error("the removed cluster is still compiled or subscribed, want it gone")
	}
	ep := config.Clusters["inbound-vip|9000|tcp|helloworld.default.svc.cluster.local"].Endpoints[0]
	if ep.ConfigErr == nil || len(ep.Hops) > 0 {
		t.Error("the endpoint is still usable without its tunnel listener, want a ConfigErr")
	}
	config, _ = c.Compile(Resources{})
	if len(config.Clusters)+len(config.Listeners) != 0 || len(c.SecretNames()) != 0 {
		t.Error("Compile() of no resources kept clusters, listeners or secrets, want none")
	}
}

func TestCompilerListsResourcesToSubscribeTo(t *testing.T) {
	c := New(fakeOptions())
	c.Compile(loadSampleResources(t))
	if n := c.EDSNames(); len(n) != 5 {
		t.Errorf("EDSNames() = %v, want five", n)
	}
	if n := c.SecretNames(); !slices.Equal(n, []SecretRef{{"ROOTCA", false}, {"default", false}}) {
		t.Errorf("SecretNames() = %v, want ROOTCA and default", n)
	}
	if len(c.ECDSNames())+len(c.RDSNames()) != 0 {
		t.Error("the compiler subscribes to ECDS or RDS names, want none for the sample")
	}
}
