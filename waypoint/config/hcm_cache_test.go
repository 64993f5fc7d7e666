package config

import (
	"bytes"
	"maps"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

func TestPolicyChangeCompilesOnlyItsFilter(t *testing.T) {
	res, c := loadSampleResources(t), New(fakeOptions())
	config, _ := c.Compile(res)
	before := chainsByName(config)[helloworldClusterName].HTTP
	edited := bytes.ReplaceAll(res.Listeners["main_internal"].Serialized, []byte("allow-get"), []byte("allow-put"))
	res.Listeners["main_internal"] = Resource{Serialized: edited}
	config, _ = c.Compile(res)
	after := chainsByName(config)[helloworldClusterName].HTTP
	if after.Routes != before.Routes {
		t.Error("the routes were compiled again")
	}
	for i, f := range after.Filters {
		want := f.Name() != "envoy.filters.http.rbac" && f.Name() != "envoy.filters.http.fault"
		if got := f.HTTPFilter == before.Filters[i].HTTPFilter; got != want {
			t.Errorf("filter %s reused = %v, want %v", f.Name(), got, want)
		}
	}
}

// The compiler validates a chain in parts, some of which come from its cache. It
// must reject every chain that fails validation as a whole, and no other.
func TestValidationInPartsMatchesWholeChain(t *testing.T) {
	t.Parallel()
	base, c, va := loadSampleResources(t), New(fakeOptions()), NewResourceValidator()
	invalid := 0
	for seed := range testutil.Scaled[uint64](1000) {
		res := Resources{
			Listeners: maps.Clone(base.Listeners),
			Clusters:  maps.Clone(base.Clusters),
			Endpoints: maps.Clone(base.Endpoints),
		}
		corruptResources(res, seed)
		for name, r := range res.Listeners {
			res.Listeners[name], _ = va.ValidateUpdate(TypeListener, name, r, Resource{})
		}
		c.Compile(Resources{Listeners: res.Listeners})
		for name, l := range c.listeners {
			if equalBytes(base.Listeners[name].Serialized, res.Listeners[name].Serialized) {
				continue
			}
			for i, ch := range l.filterChains() {
				if _, err := decodeChain(ch.serializedChain); err != nil {
					continue
				}
				err := c.fieldCounter.newErrorCollector().checkChain(i, ch.serializedChain)
				if ch.failedValidation != (err != nil) {
					t.Errorf("seed %d, chain %s: rejected = %v, but its errors are: %v", seed, ch.name, ch.failedValidation, err)
				}
				if err != nil {
					invalid++
				}
			}
		}
	}
	if invalid == 0 {
		t.Error("no chain was invalid")
	}
	t.Logf("%d chains were invalid", invalid)
}

// An ECDS update compiles a chain again without a new version of its listener.
func TestInvalidChainStaysInvalidAfterExtensionUpdate(t *testing.T) {
	var res, next Resources
	parseModel("ecds:f=one policy:").addTo(&res, "a") // a filter must have a name
	parseModel("ecds:f=two").addTo(&next, "a")
	p := newModelProxy(t)
	p.compiler.Compile(res)
	res.Extensions = next.Extensions
	p.config, _ = p.compiler.Compile(res)
	if got := p.trace("a", "/"); got != "500" {
		t.Errorf("requests run %q, want them to fail closed as in a new pod", got)
	}
}
