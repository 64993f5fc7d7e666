package authzcmd

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
	"github.com/gowaypoint/gowaypoint/internal/shared/istioname"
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

// checkObservedClient returns an error if a client's identity, taken from a log or from
// metrics, contradicts the trust domain that is assumed for set, which may be nil.
func checkObservedClient(set *manifest.Set, identity string) error {
	if client := istioname.TrimScheme(identity); set != nil && set.IsForeign(client) {
		return unstatedTrustDomainError("the traffic has the client", client)
	}
	return nil
}

// unstatedTrustDomainError asks for the trust domain. source says where principal was found.
func unstatedTrustDomainError(source, principal string) error {
	return fmt.Errorf("%s %s, but the input does not state the mesh's trust domain; "+
		"pass it in --trust-domain, even if it is %s",
		source, quoteIfUnprintable(principal), manifest.DefaultTrustDomain)
}
