package manifest

import (
	"maps"
	"slices"
	"strconv"

	"github.com/gowaypoint/gowaypoint/authz/istio"
)

// WithDryRunEnforced returns a copy of the set in which the dry-run policies
// are enforced. It returns nil if the set has no dry-run policy.
func (s *Set) WithDryRunEnforced() *Set {
	if !slices.ContainsFunc(s.Policies, func(p Policy) bool { return IsDryRun(&p.Policy) }) {
		return nil
	}
	// The copy shares the finished index, which holds only positions.
	s.lazyLookupTables()
	out := *s
	out.Policies = slices.Clone(s.Policies)
	for i := range out.Policies {
		if p := &out.Policies[i]; IsDryRun(&p.Policy) {
			p.Annotations = maps.Clone(p.Annotations)
			delete(p.Annotations, istio.DryRun)
		}
	}
	return &out
}

// WithPolicies returns a copy of s that has the given policies instead of its
// own.
func (s *Set) WithPolicies(policies []Policy) *Set {
	c := s.Clone("", nil)
	c.resources = s.resources
	c.Policies = policies
	return c
}

// WithOnlyPolicies returns a set that has the given policies, the MeshConfig of s,
// and nothing else.
func (s *Set) WithOnlyPolicies(policies []Policy) *Set {
	mesh := istio.Mesh{
		RootNamespace: s.RootNamespace(),
		Version:       s.Mesh.Version,
		AnyPatch:      s.Mesh.AnyPatch,
		Partial:       true,
	}
	sources := newWaypointSources()
	sources.meshVariables = s.MeshConfig.GetDefaultConfig().GetProxyMetadata()
	return &Set{
		resources:         resources{waypointSources: sources},
		Policies:          policies,
		Mesh:              mesh,
		MeshConfig:        s.MeshConfig,
		givenTrustDomains: s.givenTrustDomains,
		omittedSettings:   s.omittedSettings,
		lookupIndex:       &manifestLookupTables{},
	}
}

// IsDryRun reports whether p has the istio.io/dry-run annotation.
func IsDryRun(p *istio.Policy) bool {
	dry, err := strconv.ParseBool(p.Annotations[istio.DryRun])
	return dry && err == nil
}
