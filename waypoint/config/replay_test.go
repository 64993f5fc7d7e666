package config

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	matcherv3 "github.com/cncf/xds/go/xds/type/matcher/v3"
	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// Pushes one after the other, each accepted by one Checker and compiled by one Compiler from what has changed, come to what a new
// Compiler makes of all: services come and go, chains and ranges are moved, changed, doubled and damaged. With every other seed, listeners
// come by their fields, and share those that have not changed. What was compiled before is in use for a while, and stays as it was.
func TestPushesComeToWhatIsThere(t *testing.T) {
	for seed := range uint64(tries(60)) {
		r := rand.New(rand.NewPCG(seed, 1))
		all := mesh(t, 9)
		in := Resources{}
		check, c := NewChecker(), New(doubles())
		c.forgetful = true
		var trail []string
		shared := map[string][]byte{}
		older := map[*compiled.Program]string{}
		for push := range 6 {
			if push > 0 {
				trail = append(trail, change(t, all, r))
			}
			changes := Changes{}
			for _, typeURL := range []string{TypeCluster, TypeEndpoint, TypeListener} {
				want, set := all.Of(typeURL, true), in.Of(typeURL, true)
				for _, name := range slices.Sorted(maps.Keys(want)) {
					if same(want[name].Raw, set[name].Raw) && set[name].Raw != nil {
						continue
					}
					came := want[name]
					if seed%2 == 1 && typeURL == TypeListener {
						came = byFields(came, shared)
					}
					accepted, problems := check.Accept(typeURL, name, came, set[name])
					accepted.Raw = want[name].Raw // for the comparisons here
					if len(problems) > 0 {        // the one before stays in force
						if set[name].Raw == nil {
							delete(want, name)
						} else {
							want[name] = Resource{Raw: set[name].Raw}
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
			p, rep := c.CompileChanged(in, changes), c.Report()
			faultsAreAll(t, c)
			fresh := Resources{}
			for _, typeURL := range []string{TypeCluster, TypeEndpoint, TypeListener} {
				for name, x := range in.Of(typeURL, false) {
					accepted, _ := NewChecker().Accept(typeURL, name, Resource{Raw: x.Raw}, Resource{})
					fresh.Of(typeURL, true)[name] = accepted
				}
			}
			anew := New(doubles())
			p2, rep2 := anew.Compile(fresh)
			if got, want := dump(p)+dumpReport(rep), dump(p2)+dumpReport(rep2); got != want {
				t.Fatalf("seed %d, after %v:\n%s%s", seed, trail, firstDifference(want, got), "")
			}
			older[p] = dump(p)
			if !slices.Equal(c.EDSNames(), anew.EDSNames()) || !slices.Equal(c.SecretNames(), anew.SecretNames()) {
				t.Fatalf("seed %d, after %v: names %v %v, want %v %v", seed, trail, c.EDSNames(), c.SecretNames(), anew.EDSNames(), anew.SecretNames())
			}
		}
		for p, was := range older {
			if dump(p) != was {
				t.Fatalf("seed %d, %v: a push has changed the Program before it", seed, trail)
			}
		}
	}
}

// change makes one change and says which.
func change(t *testing.T, all Resources, r *rand.Rand) string {
	t.Helper()
	head, chains, err := apart(all.Listeners["main_internal"].Raw)
	if err != nil {
		t.Fatal(err)
	}
	i, k := r.IntN(len(chains)), r.IntN(len(chains))
	what := ""
	switch n := r.IntN(9); n {
	case 0:
		what = "a chain goes"
		chains = slices.Delete(chains, i, i+1)
	case 1:
		what = "chains change places"
		chains[i], chains[k] = chains[k], chains[i]
	case 2:
		what = "a policy changes"
		chains[i] = []byte(strings.Replace(string(chains[i]), "allow-get", "allow-put", 1))
	case 3:
		what = "a chain asks for what is not supported"
		fc, err := decodeChain(chains[i])
		if err != nil {
			t.Fatal(err)
		}
		fc.UseProxyProto = nil
		fc.FilterChainMatch = &listenerv3.FilterChainMatch{ServerNames: []string{"x"}}
		fc.Filters = append(fc.Filters, fc.Filters[0])
		if chains[i], err = proto.Marshal(fc); err != nil {
			t.Fatal(err)
		}
	case 4:
		what = "a range goes"
		ranges(t, head, func(m *matcherv3.IPMatcher) { m.RangeMatchers = slices.Delete(m.RangeMatchers, 0, 1) })
	case 5:
		what = "ranges change places, one is there twice"
		ranges(t, head, func(m *matcherv3.IPMatcher) {
			slices.Reverse(m.RangeMatchers)
			m.RangeMatchers = append(m.RangeMatchers, m.RangeMatchers[0])
		})
	case 6:
		what = "a cluster goes"
		names := slices.Sorted(maps.Keys(all.Clusters))
		delete(all.Clusters, names[r.IntN(len(names))])
	case 7:
		what = "endpoints go"
		names := slices.Sorted(maps.Keys(all.Endpoints))
		delete(all.Endpoints, names[r.IntN(len(names))])
	default:
		mutate(all, r.Uint64())
		return "bytes are damaged"
	}
	raw, err := proto.Marshal(head)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range chains {
		raw = protowire.AppendBytes(protowire.AppendTag(raw, chainsField, protowire.BytesType), c)
	}
	all.Listeners["main_internal"] = Resource{Raw: raw}
	return what
}

func ranges(t *testing.T, l *listenerv3.Listener, f func(*matcherv3.IPMatcher)) {
	t.Helper()
	m := &matcherv3.IPMatcher{}
	packed := l.GetFilterChainMatcher().GetMatcherTree().GetCustomMatch().GetTypedConfig()
	if err := packed.UnmarshalTo(m); err != nil {
		t.Fatal(err)
	}
	if len(m.GetRangeMatchers()) == 0 {
		return
	}
	f(m)
	if err := packed.MarshalFrom(m); err != nil {
		t.Fatal(err)
	}
}
