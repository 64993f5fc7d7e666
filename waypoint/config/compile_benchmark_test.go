package config

import (
	"fmt"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	xdscorev3 "github.com/cncf/xds/go/xds/core/v3"
	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// generateMeshResources returns resources for n copies of the sample Service.
// Each has one HTTP port, a filter chain, a cluster and two endpoints.
func generateMeshResources(tb testing.TB, n int) Resources {
	tb.Helper()
	res := loadSampleResources(tb)
	const host = "helloworld.default.svc.cluster.local"
	rest, chains, err := splitRawListener(res.Listeners["main_internal"].Serialized)
	testutil.NoError(tb, err)
	var chain *listenerv3.FilterChain
	for _, raw := range chains {
		if string(chainName(raw)) == helloworldClusterName {
			chain, err = decodeChain(raw)
		}
	}
	if err != nil || chain == nil {
		tb.Fatalf("the sample listener has no filter chain to copy (error: %v)", err)
	}
	ips := &matcherv3.IPMatcher{}
	custom := rest.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch()
	testutil.NoError(tb, custom.GetTypedConfig().UnmarshalTo(ips))
	one := ips.RangeMatchers[0]
	ips.RangeMatchers = nil
	cluster, cla := res.Clusters[helloworldClusterName].Serialized, res.Endpoints[helloworldClusterName].Serialized
	var out []byte
	for i := range n {
		// The name has the original's length, so the wire encoding stays valid.
		other := fmt.Sprintf("hellow%04x.default.svc.cluster.local", i)
		if len(other) != len(host) {
			tb.Fatalf("generated host %q differs in length from %q", other, host)
		}
		swap := func(b []byte) []byte { return []byte(strings.ReplaceAll(string(b), host, other)) }
		name := strings.ReplaceAll(helloworldClusterName, host, other)
		c, err := proto.Marshal(chain)
		testutil.NoError(tb, err)
		out = protowire.AppendBytes(protowire.AppendTag(out, filterChainsFieldNumber, protowire.BytesType), swap(c))
		res.Clusters[name] = Resource{Serialized: swap(cluster)}
		res.Endpoints[name] = Resource{Serialized: swap(cla)}
		m := proto.Clone(one).(*matcherv3.IPMatcher_IPRangeMatcher)
		m.Ranges = []*xdscorev3.CidrRange{
			{AddressPrefix: fmt.Sprintf("10.%d.%d.1", 97+i/250, i%250), PrefixLen: wrapperspb.UInt32(32)},
		}
		action := testutil.Any(wrapperspb.String(name))
		ports := m.GetOnMatch().GetMatcher().GetMatcherTree().GetExactMatchMap()
		ports.Map = map[string]*matcherv3.Matcher_OnMatch{"5000": {OnMatch: &matcherv3.Matcher_OnMatch_Action{
			Action: &xdscorev3.TypedExtensionConfig{Name: name, TypedConfig: action},
		}}}
		ips.RangeMatchers = append(ips.RangeMatchers, m)
	}
	if custom.TypedConfig, err = anypb.New(ips); err != nil {
		tb.Fatal(err)
	}
	head, err := proto.Marshal(rest)
	testutil.NoError(tb, err)
	res.Listeners["main_internal"] = Resource{Serialized: append(head, out...)}
	return res
}

// splitRawListener returns the listener in raw without its filter chains, and
// the serialized chains.
func splitRawListener(raw []byte) (*listenerv3.Listener, [][]byte, error) {
	l, fields, err := decodeListenerExceptChains([][]byte{raw}, nil)
	var chains [][]byte
	for _, c := range fields {
		chains = append(chains, c.messageBytes())
	}
	return l, chains, err
}

// splitIntoRawFields returns the serialized resource r as one byte slice per
// top-level protobuf field, in Resource.Fields. The xDS client delivers large
// resources in this form. The map sharedFields interns the slices across calls,
// so equal fields share memory. If r is malformed, it is returned unchanged.
func splitIntoRawFields(r Resource, sharedFields map[string][]byte) Resource {
	var fields [][]byte
	for raw := r.Serialized; len(raw) > 0; {
		_, _, n := protowire.ConsumeField(raw)
		if n < 0 {
			return r
		}
		if sharedFields[string(raw[:n])] == nil {
			sharedFields[string(raw[:n])] = raw[:n:n]
		}
		fields = append(fields, sharedFields[string(raw[:n])])
		raw = raw[n:]
	}
	return Resource{Fields: fields}
}

func TestGeneratedLargeConfigCompiles(t *testing.T) {
	config, rep := New(fakeOptions()).Compile(generateMeshResources(t, 300))
	if len(rep.FailClosedResources) > 0 || len(config.Clusters) < 300 {
		t.Errorf("compiled %d clusters with fail-closed resources %v, want at least 300 and none",
			len(config.Clusters), rep.FailClosedResources)
	}
	if m := chainsByName(config); len(m) != 300 {
		t.Errorf("compiled %d chains, want 300", len(m))
	}
}

func BenchmarkInitialCompile(b *testing.B) {
	for _, n := range []int{1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			res := generateMeshResources(b, n)
			reportCPUTime(b)
			var keep []any
			for range b.N {
				runtime.GC()
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				c := New(fakeOptions())
				config, _ := c.Compile(res)
				b.StopTimer()
				runtime.GC()
				runtime.ReadMemStats(&after)
				keep = append(keep[:0], c, config)
				b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/float64(n), "heapB/service")
				b.StartTimer()
			}
			runtime.KeepAlive(keep)
		})
	}
}

func BenchmarkEndpointChange(b *testing.B) {
	for _, n := range []int{1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			res := generateMeshResources(b, n)
			c := New(fakeOptions())
			c.Compile(res)
			name := strings.ReplaceAll(helloworldClusterName, "helloworld", "hellow0007")
			two := res.Endpoints[name]
			reportCPUTime(b)
			for i := range b.N {
				res.Endpoints[name] = Resource{Serialized: two.Serialized[:len(two.Serialized)*(i%2)]}
				c.CompileIncrementally(res, Changes{TypeEndpoint: {name}})
			}
		})
	}
}

// processCPUTime returns the CPU time that this process has used. On a busy
// machine, it is more meaningful than wall time.
func processCPUTime() time.Duration {
	var r syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &r); err != nil {
		panic(err)
	}
	return time.Duration(r.Utime.Nano() + r.Stime.Nano())
}

// reportCPUTime resets the benchmark timer, and reports the CPU time per
// operation when the benchmark ends.
func reportCPUTime(b *testing.B) {
	b.ResetTimer()
	began := processCPUTime()
	b.Cleanup(func() { b.ReportMetric(float64(processCPUTime()-began)/float64(b.N)/1e6, "cpu-ms/op") })
}

// BenchmarkServiceChange measures adding or removing one Service, which resends
// the whole listener along with the Service's cluster and endpoints.
func BenchmarkServiceChange(b *testing.B) {
	const n = 10_000
	for _, stage := range []string{"check", "compile"} {
		b.Run(stage, func(b *testing.B) {
			more := generateMeshResources(b, n+1)
			fewer := generateMeshResources(b, n)
			name := strings.ReplaceAll(helloworldClusterName, "helloworld", fmt.Sprintf("hellow%04x", n))
			sharedFields := map[string][]byte{}
			for _, res := range []Resources{more, fewer} {
				res.Listeners["main_internal"] = splitIntoRawFields(res.Listeners["main_internal"], sharedFields)
			}
			check, c := NewResourceValidator(), New(fakeOptions())
			check.ValidateUpdate(TypeListener, "main_internal", fewer.Listeners["main_internal"], Resource{})
			c.Compile(fewer)
			reportCPUTime(b)
			for i := range b.N {
				res, before := more, fewer
				if i%2 == 1 {
					res = fewer
					before = more
				}
				if stage == "check" {
					check.ValidateUpdate(TypeListener, "main_internal", res.Listeners["main_internal"],
						before.Listeners["main_internal"])
				} else {
					c.CompileIncrementally(res, Changes{
						TypeListener: {"main_internal"},
						TypeCluster:  {name},
						TypeEndpoint: {name},
					})
				}
			}
		})
	}
}

func BenchmarkCompileUnchanged(b *testing.B) {
	res := generateMeshResources(b, 10000)
	c := New(fakeOptions())
	c.Compile(res)
	reportCPUTime(b)
	for range b.N {
		c.Compile(res)
	}
}

func BenchmarkChainChange(b *testing.B) {
	for _, n := range []int{1000, 10000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			res := generateMeshResources(b, n)
			c := New(fakeOptions())
			c.Compile(res)
			raw := res.Listeners["main_internal"].Serialized
			other := []byte(strings.Replace(string(raw), "allow-get", "allow-put", 1))
			reportCPUTime(b)
			for i := range b.N {
				if i%2 == 0 {
					res.Listeners["main_internal"] = Resource{Serialized: other}
				} else {
					res.Listeners["main_internal"] = Resource{Serialized: raw}
				}
				c.Compile(res)
			}
		})
	}
}
