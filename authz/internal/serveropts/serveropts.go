// Package serveropts relates the policies of a server to the options of its
// middleware or interceptors that they need.
package serveropts

import (
	"cmp"
	"iter"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/authn"
	"github.com/gowaypoint/gowaypoint/authz/internal/facts"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// Advice names the option that supplies a single fact. It returns "" if there is none.
func Advice(fact facts.Set) string {
	return map[facts.Set]string{
		facts.ServicePort: "the Service's port is unknown: set Options.Port",
		facts.ServiceIP:   "the Service's address is unknown: set Options.ServiceIP",
		facts.Claims:      "nothing verifies tokens for these policies: add a RequestAuthentication with the same target, or set Options.Claims",
		facts.RemoteIP:    "the address in x-forwarded-for is unknown or not trusted: set Options.TrustedProxies",
		facts.TrustDomain: "the client's trust domain is unknown: if it is yours, set policyfile.Options.TrustDomain",
		facts.Identity:    "the client has no verified identity: require mutual TLS, or set Options.Identity",
		facts.PodAddress:  "the server's own address is unknown: listen on TCP",
	}[fact]
}

// NeededFacts returns the facts on which the decisions of chain depend, and that a server
// can only get from an option.
func NeededFacts(chain authz.Chain) (needed facts.Set) {
	for _, stage := range chain {
		needed |= neededBy(stage.Enforced) | neededBy(stage.Shadow)
	}
	return needed
}

func neededBy(set *authz.PolicySet) facts.Set {
	if set == nil {
		return 0
	}
	settings := setup.Of(set)
	if rules := authn.RulesOf(settings.Mesh); rules != nil && (settings.IsAtPod || rules.AtWaypoint != nil) {
		return set.Facts() &^ facts.Claims
	}
	return set.Facts()
}

// Meshes yields the mesh of each load that chain has policies from.
func Meshes(chain authz.Chain) iter.Seq[*setup.Mesh] {
	return func(yield func(*setup.Mesh) bool) {
		var last *setup.Mesh
		for _, stage := range chain {
			set := cmp.Or(stage.Enforced, stage.Shadow)
			if set == nil {
				continue
			}
			mesh := setup.Of(set).Mesh
			if mesh != nil && mesh != last && !yield(mesh) {
				return
			}
			last = mesh
		}
	}
}
