package guard

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/memo"
)

// adviceFor names the option that supplies a single fact. It returns "" if there is none.
func adviceFor(fact authz.Facts) string {
	return map[authz.Facts]string{
		authz.FactServicePort: "the Service's port is unknown: set Options.Port",
		authz.FactServiceIP:   "the Service's address is unknown: set Options.ServiceIP",
		authz.FactClaims:      "nothing verifies tokens: set Options.Claims",
		authz.FactRemoteIP:    "the address in x-forwarded-for is unknown or not trusted: set Options.TrustedProxies",
		authz.FactTrustDomain: "the client's trust domain is unknown: if it is yours, set policyfile.Options.MeshConfig",
		authz.FactIdentity:    "the client has no verified identity: request a certificate, or set Options.Identity",
		authz.FactPodAddress:  "the server's own address is unknown: listen on TCP",
	}[fact]
}

// MissingFacts returns the facts that a server with the given options cannot supply.
func MissingFacts(port uint16, serviceIP netip.Addr, hasClaims bool, trustedProxies []netip.Prefix) (missing authz.Facts) {
	if port == 0 {
		missing |= authz.FactServicePort
	}
	if !serviceIP.IsValid() {
		missing |= authz.FactServiceIP
	}
	if !hasClaims {
		missing |= authz.FactClaims
	}
	if trustedProxies == nil {
		missing |= authz.FactRemoteIP
	}
	return missing
}

// ReportMissingOptions logs each of the missing facts that the policies of chain test, once
// for each load. If log is nil, it uses [slog.Default].
func ReportMissingOptions(ctx context.Context, log *slog.Logger, chain authz.Chain, missing authz.Facts) {
	var needed authz.Facts
	var first *authz.PolicySet
	for _, stage := range chain {
		needed |= missing & (stage.Enforced.Facts() | stage.Shadow.Facts())
		first = cmp.Or(first, stage.Enforced, stage.Shadow)
	}
	if needed == 0 {
		return
	}
	// The mark is kept with the policies, because some routers create their middleware for
	// each request, and a gRPC server has two interceptors.
	log = cmp.Or(log, slog.Default())
	marks := memo.Of(first)
	if last, _ := marks.Load(needed); last == log {
		return
	}
	if last, _ := marks.Swap(needed, log); last == log {
		return
	}
	for fact := range needed.All() {
		log.WarnContext(ctx, "the policies need an option, and deny the requests that depend on it", "reason", adviceFor(fact))
	}
}
