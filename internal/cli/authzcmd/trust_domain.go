package authzcmd

import (
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// checkTrustDomainFlag returns an error if a value of --trust-domain is not a
// domain. No client would match the policies that are generated with it.
func checkTrustDomainFlag(domains []string) error {
	for _, domain := range domains {
		if domain == "" || strings.ContainsAny(domain, "/ ") {
			return fmt.Errorf("invalid --trust-domain %q: must be a name such as cluster.local", domain)
		}
	}
	return nil
}

// foreignPrincipal returns the first [manifest.Set.ForeignPrincipal] of variants.
func foreignPrincipal(variants []manifest.OverlayManifests) string {
	for _, v := range variants {
		if principal := v.ForeignPrincipal(); principal != "" {
			return principal
		}
	}
	return ""
}

// describeAssumedTrustDomain returns the line for an input whose policies name
// principal, which contradicts the default trust domain.
func describeAssumedTrustDomain(principal string) string {
	return fmt.Sprintf("the trust domain is assumed to be %s, but a policy names %s; state the mesh's domain with --trust-domain",
		manifest.DefaultTrustDomain, quoteIfUnprintable(principal))
}

// noteAssumedTrustDomain prints one note if the policies contradict the default trust
// domain. They may name a federated mesh, so the command continues.
func (in *inputFlags) noteAssumedTrustDomain(cmd *cobra.Command, variants []manifest.OverlayManifests) {
	if in.omitTrustDomainNote {
		return
	}
	if principal := foreignPrincipal(variants); principal != "" {
		fmt.Fprintln(cmd.ErrOrStderr(), "note:", describeAssumedTrustDomain(principal))
		in.omitTrustDomainNote = true
	}
}

// requireTrustDomain returns an error if the policies of set contradict the default
// trust domain. It is for the commands that write a waypoint's identity into a policy.
func requireTrustDomain(set *manifest.Set) error {
	if principal := set.ForeignPrincipal(); principal != "" {
		return unstatedTrustDomainError("a policy names", principal)
	}
	return nil
}

// unstatedTrustDomainError asks for the trust domain. source says where principal was found.
func unstatedTrustDomainError(source, principal string) error {
	return fmt.Errorf("%s %s, but the input does not state the mesh's trust domain, and policies for the wrong one deny every request; "+
		"pass it in --trust-domain, even if it is %s",
		source, quoteIfUnprintable(principal), manifest.DefaultTrustDomain)
}
