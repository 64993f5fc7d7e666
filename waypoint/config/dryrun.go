package config

import (
	"slices"

	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
)

// addDryRunProbe inserts the filter that measures dry-run policies, if the chain
// has any.
func (c *chainCompiler) addDryRunProbe() {
	chain := c.chainBeingBuilt.runtimeChain
	prober := c.depRecorder.opt.DryRunProber
	switch {
	case prober == nil:
	case chain.HTTP != nil:
		filters := make([]filter.HTTPFilter, len(chain.HTTP.Filters))
		for i, f := range chain.HTTP.Filters {
			if !c.isSuperseded(f.HTTPFilter) {
				filters[i] = f.HTTPFilter
			}
		}
		if p, i := prober.HTTPProbe(chain.Name, filters); p != nil {
			chain.HTTP.Filters = slices.Insert(chain.HTTP.Filters, i, compiled.NewFilter(p))
		}
	case chain.TCP != nil:
		if p, i := prober.NetworkProbe(chain.Name, chain.NetworkFilters); p != nil {
			chain.NetworkFilters = slices.Insert(chain.NetworkFilters, i, p)
		}
	}
}

// isSuperseded reports whether f is an old policy of a held chain. Dry runs are
// measured against the newest policies.
func (c *chainCompiler) isSuperseded(f filter.HTTPFilter) bool {
	return slices.ContainsFunc(c.heldFilters, func(v *filterVersion) bool {
		return v.isSuperseded && v.filter == f
	})
}
