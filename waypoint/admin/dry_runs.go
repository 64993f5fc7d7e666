package admin

import (
	"cmp"
	"sync"

	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tap"
	"github.com/gowaypoint/gowaypoint/waypoint/compiled"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/rbac"
)

// loadedDryRuns returns a function that tells the dry-run rules of the active
// configuration from those that were edited or deleted. What the latter would have denied
// says nothing about enforcing the former.
func (s *Server) loadedDryRuns() tap.IsLoadedFunc {
	// Most waypoints have no would-be denials, and need no scan.
	versionsByService := sync.OnceValue(func() map[string][]map[uint64]bool {
		return findDryRunVersions(s.dataSources.CompiledConfig())
	})
	return func(service string, version uint64) bool {
		for _, versions := range versionsByService()[service] {
			if versions[version] {
				return true
			}
		}
		return false
	}
}

// findDryRunVersions returns the versions of each filter with dry-run rules, by the
// [telemetry.Record.CalledService] of its requests.
func findDryRunVersions(config *compiled.Config) map[string][]map[uint64]bool {
	found := map[string][]map[uint64]bool{}
	config.EachChain(func(c *compiled.Chain) {
		service := cmp.Or(istioname.ClusterHost(c.Name), c.Name)
		add := func(filter any) {
			if versions := rbac.DryRunVersions(filter); len(versions) > 0 {
				found[service] = append(found[service], versions)
			}
		}
		for _, f := range c.NetworkFilters {
			add(f)
		}
		if c.HTTP != nil {
			for _, f := range c.HTTP.Filters {
				add(f.HTTPFilter)
			}
		}
	})
	return found
}

// SetUnmatchedDryRun sets t.UnmatchedDryRun, and makes their sum the count in t.Decisions
// that stands for the same denials. The metric behind that count includes those of
// replaced policies.
func (t *TopResponse) SetUnmatchedDryRun(counts []diagnosis.DenialCount) {
	t.UnmatchedDryRun = unmatchedCounting.sum(counts)
	var total uint64
	for _, c := range counts {
		total += c.Denials
	}
	for i, d := range t.Decisions {
		if d.Policy == telemetry.NoPolicy && d.Action == "ALLOW" && d.EnforcementMode == "dry_run" {
			t.Decisions[i].Decisions = total
		}
	}
}
