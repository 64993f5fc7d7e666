package traffic

import (
	"errors"
	"fmt"
	"slices"
)

// The rule for a request without a client identity admits every client. Beside an ALLOW
// policy that names clients, it opens the Service, so the user has to ask for it.

// howToGetIdentities says what to do about a log without identities.
const howToGetIdentities = "add %FILTER_STATE(io.istio.peer_principal:PLAIN)% to a waypoint's accessLogFormat, " +
	"or %DOWNSTREAM_PEER_URI_SAN% to a sidecar's; to accept rules for every client instead, pass --allow-any-client"

// CheckIdentities returns an error if one of policies, the result of
// [PolicyGenerator.Policies], admits every client for lack of an identity, or if that lack
// leaves no policy. It returns nil if pg.AllowAnyClient is set.
func (pg *PolicyGenerator) CheckIdentities(policies []GeneratedPolicy) error {
	if pg.AllowAnyClient {
		return nil
	}
	if len(policies) == 0 && pg.hasAnonymousRequest {
		return errors.New("cannot generate a policy: no client in the log has an identity; to log identities, " + howToGetIdentities)
	}
	for _, p := range policies {
		if slices.ContainsFunc(p.Rules, GeneratedRule.lacksIdentity) {
			return fmt.Errorf("the policy for %q would admit every client, because the log has requests without a client identity; to log identities, %s",
				p.ProtectedResourceName, howToGetIdentities)
		}
	}
	return nil
}

// lacksIdentity reports whether r admits every client because the log names none.
func (r GeneratedRule) lacksIdentity() bool { return len(r.Principals) == 0 && !r.Scrape }
