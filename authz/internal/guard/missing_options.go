package guard

import (
	"cmp"
	"context"
	"log/slog"
	"net/netip"
	"sync/atomic"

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
func MissingFacts(port uint16, serviceIP netip.Addr, hasClaims bool, trustedProxies []netip.Prefix) authz.Facts {
	var missing authz.Facts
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

// A Source provides the currently active policies.
type Source interface {
	Current() authz.Chain
}

// Policies provides the policies of one middleware or interceptor, and logs the options
// that they need, once for each load. It is safe for concurrent use.
type Policies struct {
	source  Source
	log     *slog.Logger
	missing authz.Facts
	checked atomic.Pointer[authz.PolicySet] // the first set of the latest load
}

// NewPolicies returns the policies of source for a server that cannot supply the missing
// facts. A nil source has no policies. If log is nil, [slog.Default] is used.
func NewPolicies(source Source, log *slog.Logger, missing authz.Facts) *Policies {
	p := &Policies{source: source, log: log, missing: missing}
	p.Current(context.Background())
	return p
}

// Current returns the active policies.
func (p *Policies) Current(ctx context.Context) authz.Chain {
	if p.source == nil {
		return nil
	}
	chain := p.source.Current()
	var needed authz.Facts
	var first *authz.PolicySet
	for _, stage := range chain {
		needed |= p.missing & (stage.Enforced.Facts() | stage.Shadow.Facts())
		first = cmp.Or(first, stage.Enforced, stage.Shadow)
	}
	if needed != 0 && p.checked.Load() != first {
		p.checked.Store(first)
		p.report(ctx, first, needed)
	}
	return chain
}

// report logs the option for each of the needed facts, unless the log already has them
// for the load that set belongs to.
func (p *Policies) report(ctx context.Context, set *authz.PolicySet, needed authz.Facts) {
	// The mark is kept with the policies, because some routers create their middleware for
	// each request, and a gRPC server has two interceptors.
	log := cmp.Or(p.log, slog.Default())
	if last, _ := memo.Of(set).Swap(needed, log); last == log {
		return
	}
	for fact := range needed.All() {
		log.WarnContext(ctx, "the policies need an option, and deny the requests that depend on it", "reason", adviceFor(fact))
	}
}
