package policyfile

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/protobuf/proto"
	meshconfig "istio.io/api/mesh/v1alpha1"
	security "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/authn"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// A sharedState holds what all loads of one watcher share.
type sharedState struct {
	missingFacts    atomic.Uint32 // see setup.Mesh
	hasClaimsOption atomic.Bool   // see setup.Mesh
	verifiers       authn.Verifiers
}

// useMesh prepares a.chain for a program that has no proxy in front of it. positions may be
// nil.
func (a *application) useMesh(positions map[setup.Rule]setup.Position, shared *sharedState) error {
	var policies []istio.Policy
	for _, p := range a.appliedPolicies() {
		policies = append(policies, p.Policy)
	}
	mesh := &setup.Mesh{
		TrustDomains:    a.knownTrustDomains(),
		Verifiers:       &shared.verifiers,
		Policies:        policies,
		MissingFacts:    &shared.missingFacts,
		HasClaimsOption: &shared.hasClaimsOption,
	}
	if err := a.useAuthentications(mesh); err != nil {
		return err
	}
	for _, stage := range a.chain {
		for _, set := range []*authz.PolicySet{stage.Shadow, stage.Enforced} {
			if set == nil {
				continue
			}
			settings := setup.Of(set)
			settings.RequiresFacts = true
			settings.Mesh = mesh
			settings.Positions = positions
		}
	}
	return nil
}

// validateTrustDomain returns an error if o.TrustDomain is set and cannot be used.
func (o *Options) validateTrustDomain() error {
	if o.TrustDomain == "" {
		return nil
	}
	if !trustDomainPattern().MatchString(o.TrustDomain) {
		return fmt.Errorf("invalid Options.TrustDomain %q: must be a lowercase name such as cluster.local", o.TrustDomain)
	}
	if other := o.MeshConfig.GetTrustDomain(); other != "" && other != o.TrustDomain {
		return fmt.Errorf("invalid Options.TrustDomain %q: Options.MeshConfig has %q, so set only one of them", o.TrustDomain, other)
	}
	return nil
}

// meshConfig returns the MeshConfig that applies if the input has the given one. Both may
// be nil.
func (o *Options) meshConfig(input *meshconfig.MeshConfig) *meshconfig.MeshConfig {
	config := cmp.Or(o.MeshConfig, input)
	if config != nil && o.TrustDomain != "" {
		config = proto.CloneOf(config)
		config.TrustDomain = o.TrustDomain
	}
	return config
}

// knownTrustDomains returns the mesh's trust domain and its aliases, the domains that it
// federates with, and those that a policy of the application names.
func (a *application) knownTrustDomains() []string {
	all := a.set.TrustDomains()
	for _, root := range a.set.MeshConfig.GetCaCertificates() {
		all = append(all, root.GetTrustDomains()...)
	}
	known := setOf(all)
	for _, p := range a.appliedPolicies() {
		for _, principal := range a.vouchedPrincipals(p) {
			domain, _, hasPath := strings.Cut(principal, "/")
			// In a policy, the default stands for the mesh's own domain.
			namesDomain := hasPath && domain != "*" && domain != manifest.DefaultTrustDomain
			if namesDomain && !known[domain] {
				known[domain] = true
				all = append(all, domain)
			}
		}
	}
	return all
}

// vouchedPrincipals returns the principals of p whose trust domains the mesh presumably
// accepts. If the mesh's own domain is known, denying a foreign client is no sign of that.
func (a *application) vouchedPrincipals(p *manifest.Policy) []string {
	all := p.Principals()
	if a.set.AssumesTrustDomain() {
		return all
	}
	for _, rule := range p.Spec.GetRules() {
		for _, restricted := range restrictedPrincipals(p.Spec.GetAction(), rule) {
			if i := slices.Index(all, restricted); i >= 0 {
				all = slices.Delete(all, i, i+1)
			}
		}
	}
	return all
}

// checkTrustDomain returns an error if a policy names a trust domain that may be the mesh's
// own, and a rule restricts clients of cluster.local. That would then stand for this domain.
func (a *application) checkTrustDomain() error {
	known := a.knownTrustDomains()
	other := known[len(known)-1]
	if !a.set.AssumesTrustDomain() || len(known) == len(a.set.TrustDomains()) {
		return nil
	}
	for _, p := range a.appliedPolicies() {
		for i, rule := range p.Spec.GetRules() {
			isDefault := func(principal string) bool { return strings.HasPrefix(principal, manifest.DefaultTrustDomain+"/") }
			if slices.ContainsFunc(restrictedPrincipals(p.Spec.GetAction(), rule), isDefault) {
				return fmt.Errorf("%s: cluster.local stands for the mesh's trust domain, which may be %s: set Options.TrustDomain",
					p.FieldLocation(fmt.Sprintf("spec.rules[%d]", i)), other)
			}
		}
	}
	return nil
}

// restrictedPrincipals returns the principals that rule denies, or excludes from an ALLOW.
func restrictedPrincipals(action security.AuthorizationPolicy_Action, rule *security.Rule) (all []string) {
	add := func(values, notValues []string) {
		if action == security.AuthorizationPolicy_ALLOW {
			values = notValues
		}
		all = append(all, values...)
	}
	for _, from := range rule.GetFrom() {
		add(from.GetSource().GetPrincipals(), from.GetSource().GetNotPrincipals())
	}
	for _, when := range rule.GetWhen() {
		if when.GetKey() == "source.principal" {
			add(when.GetValues(), when.GetNotValues())
		}
	}
	return all
}

func (a *application) appliedPolicies() (all []*manifest.Policy) {
	for i := range a.set.Policies {
		if p := &a.set.Policies[i]; a.enforces(p) {
			all = append(all, p)
		}
	}
	return all
}
