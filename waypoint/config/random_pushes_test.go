package config

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/internal/testutil/golden"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// TestRandomPushesMatchFreshCompile verifies that incremental compilation gives
// the same result as compilation from scratch, after each of a series of random
// pushes. The pushes add and remove Services. They also move, change, duplicate
// and corrupt filter chains and the listener's IP matcher entries.
//
// Half of the runs send each listener as one byte slice per field, with
// unchanged fields sharing memory between pushes. The test also verifies that a
// push never modifies an earlier Config, which may still be in use.
func TestRandomPushesMatchFreshCompile(t *testing.T) {
	for seed := range testutil.Scaled[uint64](60) {
		r := rand.New(rand.NewPCG(seed, 1))
		all := generateMeshResources(t, 9)
		in := Resources{}
		check, c := NewResourceValidator(), New(fakeOptions())
		c.noFallback = true
		var trail []string
		shared := map[string][]byte{}
		older := map[*compiled.Config]string{}
		for push := range 6 {
			if push > 0 {
				trail = append(trail, applyRandomChange(t, all, r))
			}
			changes := Changes{}
			for _, typeURL := range []string{TypeCluster, TypeEndpoint, TypeListener} {
				want, set := all.ByType(typeURL, true), in.ByType(typeURL, true)
				for _, name := range slices.Sorted(maps.Keys(want)) {
					if equalBytes(want[name].Serialized, set[name].Serialized) && set[name].Serialized != nil {
						continue
					}
					received := want[name]
					if seed%2 == 1 && typeURL == TypeListener {
						received = splitIntoRawFields(received, shared)
					}
					accepted, problems := check.ValidateUpdate(typeURL, name, received, set[name])
					accepted.Serialized = want[name].Serialized // for the comparisons in this test
					if len(problems) > 0 {                      // the previous version stays active
						if set[name].Serialized == nil {
							delete(want, name)
						} else {
							want[name] = Resource{Serialized: set[name].Serialized}
						}
						continue
					}
					set[name] = accepted
					changes[typeURL] = append(changes[typeURL], name)
				}
				for name := range set {
					if _, ok := want[name]; !ok {
						delete(set, name)
						changes[typeURL] = append(changes[typeURL], name)
					}
				}
			}
			config, rep := c.CompileIncrementally(in, changes), c.Report()
			checkProblemReportIsComplete(t, c)
			fresh := Resources{}
			for _, typeURL := range []string{TypeCluster, TypeEndpoint, TypeListener} {
				for name, x := range in.ByType(typeURL, false) {
					accepted, _ := NewResourceValidator().ValidateUpdate(typeURL, name,
						Resource{Serialized: x.Serialized}, Resource{})
					fresh.ByType(typeURL, true)[name] = accepted
				}
			}
			freshCompiler := New(fakeOptions())
			p2, rep2 := freshCompiler.Compile(fresh)
			if got, want := dumpConfig(config)+dumpReport(rep), dumpConfig(p2)+dumpReport(rep2); got != want {
				t.Fatalf("seed %d, after %v: the config differs from a freshly compiled one:\n%s",
					seed, trail, golden.Diff(got, want))
			}
			older[config] = dumpConfig(config)
			if !slices.Equal(c.EDSNames(), freshCompiler.EDSNames()) ||
				!slices.Equal(c.SecretNames(), freshCompiler.SecretNames()) {
				t.Fatalf("seed %d, after %v: names %v %v, want %v %v", seed, trail, c.EDSNames(), c.SecretNames(),
					freshCompiler.EDSNames(), freshCompiler.SecretNames())
			}
		}
		for p, was := range older {
			if dumpConfig(p) != was {
				t.Fatalf("seed %d, %v: a push modified the previous config, want it immutable", seed, trail)
			}
		}
	}
}

// applyRandomChange makes one random change to the resources in all, and
// returns its description.
func applyRandomChange(t *testing.T, all Resources, r *rand.Rand) string {
	t.Helper()
	head, chains, err := splitRawListener(all.Listeners["main_internal"].Serialized)
	testutil.NoError(t, err)
	i, k := r.IntN(len(chains)), r.IntN(len(chains))
	desc := ""
	switch n := r.IntN(9); n {
	case 0:
		desc = "a chain goes"
		chains = slices.Delete(chains, i, i+1)
	case 1:
		desc = "chains change places"
		chains[i], chains[k] = chains[k], chains[i]
	case 2:
		desc = "a policy changes"
		chains[i] = []byte(strings.Replace(string(chains[i]), "allow-get", "allow-put", 1))
	case 3:
		desc = "a chain asks for what is not supported"
		fc, err := decodeChain(chains[i])
		testutil.NoError(t, err)
		fc.UseProxyProto = nil
		fc.FilterChainMatch = &listenerv3.FilterChainMatch{ServerNames: []string{"x"}}
		fc.Filters = append(fc.Filters, fc.Filters[0])
		if chains[i], err = proto.Marshal(fc); err != nil {
			t.Fatal(err)
		}
	case 4:
		desc = "a range goes"
		editIPMatcher(t, head, func(m *matcherv3.IPMatcher) { m.RangeMatchers = slices.Delete(m.RangeMatchers, 0, 1) })
	case 5:
		desc = "ranges change places, one is there twice"
		editIPMatcher(t, head, func(m *matcherv3.IPMatcher) {
			slices.Reverse(m.RangeMatchers)
			m.RangeMatchers = append(m.RangeMatchers, m.RangeMatchers[0])
		})
	case 6:
		desc = "a cluster goes"
		names := slices.Sorted(maps.Keys(all.Clusters))
		delete(all.Clusters, names[r.IntN(len(names))])
	case 7:
		desc = "endpoints go"
		names := slices.Sorted(maps.Keys(all.Endpoints))
		delete(all.Endpoints, names[r.IntN(len(names))])
	default:
		corruptResources(all, r.Uint64())
		return "bytes are damaged"
	}
	raw, err := proto.Marshal(head)
	testutil.NoError(t, err)
	for _, c := range chains {
		raw = protowire.AppendBytes(protowire.AppendTag(raw, filterChainsFieldNumber, protowire.BytesType), c)
	}
	all.Listeners["main_internal"] = Resource{Serialized: raw}
	return desc
}

func editIPMatcher(t *testing.T, l *listenerv3.Listener, f func(*matcherv3.IPMatcher)) {
	t.Helper()
	m := &matcherv3.IPMatcher{}
	packed := l.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig()
	testutil.NoError(t, packed.UnmarshalTo(m))
	if len(m.GetRangeMatchers()) == 0 {
		return
	}
	f(m)
	testutil.NoError(t, packed.MarshalFrom(m))
}
