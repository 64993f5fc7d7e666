package config

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	listenerv3 "github.com/envoyproxy/go-control-plane/envoy/config/listener/v3"
)

// textOf renders problems in one order.
func textOf(ps []*Invalid) string {
	var lines []string
	for _, p := range ps {
		lines = append(lines, p.Error())
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}

// check returns the problems of a resource as it came, with those of its chains.
func (c *Checker) check(typeURL, name string, raw []byte) []*Invalid {
	r, problems := c.Accept(typeURL, name, Resource{Raw: raw}, Resource{})
	return append(problems, ofChains(r)...)
}

// validate is the oracle of the Checker: it looks at a decoded message as a whole, and remembers nothing.
func validate(name string, m proto.Message) []*Invalid {
	v := &validator{walkable: map[protoreflect.FullName]bool{}}
	if l, ok := m.(*listenerv3.Listener); ok {
		v.listener(l, len(l.GetFilterChains()))
		seen := map[string]bool{}
		for i, c := range l.GetFilterChains() {
			if l.GetFilterChainMatcher() != nil {
				v.chain(i, c.GetName(), seen)
			}
			if len(c.GetFilters()) == 0 {
				v.add(fmt.Sprintf("filter_chains[%d].filters", i), "there is none")
			}
		}
	}
	v.resource(name, m)
	return v.errs
}

// A Checker says what validate says, whatever it has seen before, and says it again.
func TestCheckerAgreesWithValidate(t *testing.T) {
	base := samples(t)
	old := NewChecker()
	checked, bad, all := 0, 0, tries(1500)
	for seed := range uint64(all) {
		res := Resources{Listeners: maps.Clone(base.Listeners), Clusters: maps.Clone(base.Clusters), Endpoints: maps.Clone(base.Endpoints)}
		if seed > 0 {
			mutate(res, seed)
		}
		for typeURL, set := range map[string]Set{TypeListener: res.Listeners, TypeCluster: res.Clusters, TypeEndpoint: res.Endpoints} {
			for name, r := range set {
				if seed > 0 && same(base.Of(typeURL, false)[name].Raw, r.Raw) {
					continue
				}
				checked++
				m := NewMessage(typeURL)
				err := proto.Unmarshal(r.Raw, m)
				before := base.Of(typeURL, false)[name].Raw
				replacing := NewChecker()
				replacing.check(typeURL, name, before)
				for what, c := range map[string]*Checker{"new": NewChecker(), "old": old, "again": old, "replacing": replacing} {
					var in []byte // what is in force
					if what == "replacing" {
						in = before
					}
					accepted, got := c.Accept(typeURL, name, r, Resource{Raw: in})
					got = append(got, ofChains(accepted)...)
					switch {
					case err != nil && !slices.ContainsFunc(got, func(p *Invalid) bool { return strings.HasPrefix(p.Reason, "not a valid ") }):
						t.Errorf("seed %d, %s, %s checker: %v, and it does not decode", seed, name, what, got)
					case err != nil:
					case len(got) < maxProblems && textOf(got) != textOf(validate(name, m)):
						t.Errorf("seed %d, %s, %s checker:\n%s\nas a whole:\n%s", seed, name, what, textOf(got), textOf(validate(name, m)))
					}
					if len(got) > 0 {
						bad++
					}
				}
			}
		}
	}
	if checked < all || bad < all/3 || bad > 4*checked-all/3 {
		t.Errorf("%d resources, %d times bad: mutations are too many or too few", checked, bad)
	}
}

func TestCheckerForgets(t *testing.T) {
	c := NewChecker()
	for i := range uint64(3 * maxGood) {
		c.remember(i)
	}
	if len(c.good)+len(c.before) > 2*maxGood || c.known(0) || !c.known(3*maxGood-1) || !c.known(2*maxGood) {
		t.Errorf("%d and %d are remembered", len(c.good), len(c.before))
	}
}

func BenchmarkCheck(b *testing.B) {
	res := mesh(b, 10_000)
	check := func(b *testing.B, c *Checker) {
		for typeURL, set := range map[string]Set{TypeListener: res.Listeners, TypeCluster: res.Clusters, TypeEndpoint: res.Endpoints} {
			for name, r := range set {
				if ps := c.check(typeURL, name, r.Raw); len(ps) > 0 {
					b.Fatal(name, ps)
				}
			}
		}
	}
	b.Run("first", func(b *testing.B) {
		for range b.N {
			check(b, NewChecker())
		}
	})
	b.Run("listener again", func(b *testing.B) {
		c := NewChecker()
		check(b, c)
		b.SetBytes(int64(len(res.Listeners["main_internal"].Raw)))
		b.ResetTimer()
		for range b.N {
			c.check(TypeListener, "main_internal", res.Listeners["main_internal"].Raw)
		}
	})
}
