package config

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"

	rbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	netrbacv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/rbac/v3"
)

// corruptResources randomly flips, deletes, duplicates or inserts bytes in up
// to four resources of res.
func corruptResources(res Resources, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 7))
	sets := []ResourceSet{res.Listeners, res.Listeners, res.Clusters, res.Endpoints}
	for range 1 + r.IntN(4) {
		set := sets[r.IntN(len(sets))]
		names := slices.Sorted(maps.Keys(set))
		name := names[r.IntN(len(names))]
		b := slices.Clone(set[name].Serialized)
		if len(b) == 0 {
			continue
		}
		i := r.IntN(len(b))
		switch r.IntN(4) {
		case 0:
			b[i] ^= 1 << r.IntN(8)
		case 1:
			b = slices.Delete(b, i, min(len(b), i+1+r.IntN(8)))
		case 2:
			b = slices.Insert(b, i, b[i:min(len(b), i+1+r.IntN(32))]...)
		case 3:
			b = slices.Insert(b, i, byte(r.Uint32()))
		}
		set[name] = Resource{Serialized: b}
	}
}

// FuzzCompile verifies that Compile does not panic on any input, and that every
// chain that serves traffic has all the RBAC filters in its serialized form.
func FuzzCompile(f *testing.F) {
	for seed := range testutil.Scaled[uint64](300) {
		f.Add(seed, []byte{})
	}
	base := loadSampleResources(f)
	f.Fuzz(func(t *testing.T, seed uint64, raw []byte) {
		res := Resources{
			Listeners: maps.Clone(base.Listeners),
			Clusters:  maps.Clone(base.Clusters),
			Endpoints: maps.Clone(base.Endpoints),
		}
		corruptResources(res, seed)
		if len(raw) > 0 {
			res.Listeners["main_internal"] = Resource{Serialized: raw}
			res.Extensions = ResourceSet{"x": {Serialized: raw}}
		}
		c := New(fakeOptions())
		c.Compile(base)
		config, _ := c.Compile(res)
		checkRBACFiltersPresent(t, res, c)
		assertFailedResourcesCannotServe(t, config)
		for typeURL, set := range map[string]ResourceSet{
			TypeListener: res.Listeners,
			TypeCluster:  res.Clusters,
			TypeEndpoint: res.Endpoints,
		} {
			for name, r := range set {
				if m := NewMessage(typeURL); proto.Unmarshal(r.Serialized, m) == nil {
					validateUncached(name, m) // must not panic
				}
			}
		}
	})
}

// checkRBACFiltersPresent verifies that each serving chain has as many compiled
// RBAC filters as its serialized form contains.
func checkRBACFiltersPresent(t *testing.T, res Resources, c *Compiler) {
	for name, r := range res.Listeners {
		_, raws, err := splitRawListener(r.Serialized)
		if err != nil {
			continue
		}
		ls := c.listeners[name]
		if len(ls.chains) < len(raws) && ls.tunnel == nil {
			t.Errorf("listener %s has %d chains, want %d", name, len(ls.chains), len(raws))
		}
		for i, raw := range raws {
			fc, err := decodeChain(raw)
			if err != nil || ls.tunnel != nil {
				continue
			}
			out := ls.chains[i].runtimeChain
			if out.ConfigErr != nil {
				continue
			}
			d := newAnyDecoder()
			wantNet, wantHTTP := 0, 0
			for _, f := range fc.GetFilters() {
				e, _ := d.unpack(f.GetTypedConfig())
				switch m := e.Message.(type) {
				case *netrbacv3.RBAC:
					wantNet++
				case *hcmv3.HttpConnectionManager:
					for _, hf := range m.GetHttpFilters() {
						if x, _ := d.unpack(hf.GetTypedConfig()); !hf.GetDisabled() {
							if _, ok := x.Message.(*rbacv3.RBAC); ok {
								wantHTTP++
							}
						}
					}
				}
			}
			gotNet, gotHTTP := 0, 0
			for _, n := range out.NetworkFilters {
				if _, ok := n.(*fakeNetworkFilter).config.(*netrbacv3.RBAC); ok {
					gotNet++
				}
			}
			if out.HTTP != nil {
				for _, h := range out.HTTP.Filters {
					if _, ok := h.HTTPFilter.(fakePolicy); ok {
						gotHTTP++
					}
				}
			}
			if gotNet != wantNet || gotHTTP != wantHTTP {
				t.Errorf("listener %s, chain %q: RBAC filters %d+%d, want %d+%d", name, out.Name, gotNet, gotHTTP,
					wantNet, wantHTTP)
			}
		}
	}
}

// assertFailedResourcesCannotServe verifies that the resources in config that
// fail closed cannot serve traffic, even if a caller forgets to check their
// ConfigErr.
func assertFailedResourcesCannotServe(t *testing.T, config *compiled.Config) {
	for _, c := range config.Clusters {
		for _, ep := range c.Endpoints {
			if (ep.ConfigErr == nil && len(ep.Hops) == 0) || (ep.ConfigErr != nil && len(ep.Hops) > 0) {
				t.Errorf("cluster %s, endpoint %s: ConfigErr = %v with hops %v, want exactly one of them",
					c.Name, ep.DisplayName, ep.ConfigErr, ep.Hops)
			}
		}
		if c.InternalListener == nil || c.InternalListener.ConfigErr != nil {
			continue
		}
		c.InternalListener.Addresses.ForEach(func(_ netip.Prefix, m *compiled.PortMatch) {
			for _, leaf := range m.Ports {
				for _, ch := range []*compiled.Chain{leaf.Chain, leaf.HTTP10, leaf.HTTP11, leaf.H2C, leaf.Default} {
					if ch == nil {
						continue
					}
					if ch.ConfigErr != nil && (ch.TCP != nil || (ch.HTTP != nil && ch.HTTP.Routes != nil)) {
						t.Errorf("chain %q has a ConfigErr and can serve, want it to fail closed", ch.Name)
					}
					if ch.ConfigErr == nil && ch.TCP == nil && ch.HTTP == nil {
						t.Errorf("chain %q has neither a ConfigErr nor a proxy, want one", ch.Name)
					}
				}
			}
		})
	}
}
