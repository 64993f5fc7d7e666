package guard

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"slices"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/authn"
	"github.com/gowaypoint/gowaypoint/authz/internal/facts"
	"github.com/gowaypoint/gowaypoint/authz/internal/serveropts"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
)

// authenticate applies the RequestAuthentications of chain to c, once for all of its
// requests. The result is not allowed if they reject it.
func (p *Policies) authenticate(ctx context.Context, chain authz.Chain, c *Call) Decision {
	d := p.authenticateRequest(ctx, chain, c.Request)
	if !d.Allowed {
		return d
	}
	for _, variant := range c.Variants {
		// A preflight request needs no token, but a router may serve it with another method.
		if c.Request.Method != http.MethodOptions || variant.Method == http.MethodOptions {
			setup.CopyAuthentications(variant, c.Request)
			continue
		}
		if overridden := p.authenticateRequest(ctx, chain, variant); !overridden.Allowed {
			overridden.Reason = overrideReasonPrefix + overridden.Reason
			return overridden
		}
	}
	return d
}

// authenticateRequest is like authenticate for the single request r.
func (p *Policies) authenticateRequest(ctx context.Context, chain authz.Chain, r *authz.Request) Decision {
	d := Decision{Allowed: true}
	d.caller = setup.Caller{Identity: r.FilterState, TrustDomain: trustDomainOf(chain)}
	var given *setup.Token
	if holder, ok := r.Metadata.(setup.TokenHolder); ok {
		given = holder.Token()
	}
	for mesh := range serveropts.Meshes(chain) {
		rules := authn.RulesOf(mesh)
		if rules == nil || setup.AuthenticationOf(r, mesh) != nil {
			continue
		}
		var a *setup.Authentication
		if p.verifiesTokens() {
			a = p.verifier(chain, rules).Verify(ctx, r)
		} else {
			a = new(setup.Authentication)
			mesh.Authenticate(setup.TokenRequest{Method: r.Method, Path: r.Path, Headers: r.Headers, Token: given}, a)
		}
		// The program's verifier may accept a token that the rules reject. The filter does not.
		isAccepted := a.Status == 0 || p.verifiesTokens()
		if isAccepted && a.AtPod.Token != nil {
			d.caller.Token = a.AtPod.Token
		}
		if a.Status != 0 {
			d.Overrule(a)
			return d
		}
		setup.AddAuthentication(r, mesh, a)
		d.Forwarded = append(d.Forwarded, &a.AtPod)
	}
	if d.Forwarded == nil && given != nil {
		d.caller.Token = given
	}
	return d
}

// verifiesTokens reports whether the program leaves tokens to the server.
func (p *Policies) verifiesTokens() bool { return p.missing&facts.Claims != 0 }

// verifier returns the verifier for rules, which are among those of chain. After a reload, the
// new verifiers take over the keys of the old ones, even if the source is not a watcher.
func (p *Policies) verifier(chain authz.Chain, rules *authn.Rules) *authn.Verifier {
	var previous []*authn.Verifier
	if list := p.verifiers.Load(); list != nil {
		previous = *list
	}
	hasRules := func(v *authn.Verifier) bool { return v.Rules() == rules }
	if i := slices.IndexFunc(previous, hasRules); i >= 0 {
		return previous[i]
	}
	log := cmp.Or(p.log, slog.Default())
	var current []*authn.Verifier
	for mesh := range serveropts.Meshes(chain) {
		if r := authn.RulesOf(mesh); r != nil {
			current = append(current, authn.VerifiersOf(mesh).Verifier(r, p.client, log, previous))
		}
	}
	p.verifiers.Store(&current)
	return current[slices.IndexFunc(current, hasRules)]
}

// prepareTokens starts to fetch the keys for the RequestAuthentications of chain, which is newly
// loaded, and logs their problems.
func (p *Policies) prepareTokens(ctx context.Context, chain authz.Chain) {
	hasRules := false
	for mesh := range serveropts.Meshes(chain) {
		rules := authn.RulesOf(mesh)
		if rules == nil {
			if p.verifiesTokens() {
				authn.VerifiersOf(mesh).Register(p.client, cmp.Or(p.log, slog.Default()))
			}
			continue
		}
		hasRules = true
		if p.verifiesTokens() {
			p.verifier(chain, rules) // A new one logs invalid keys.
		} else if rules.ClaimsProblem != "" {
			if log, isNew := p.mark(firstSet(chain), rules); isNew {
				log.WarnContext(ctx, "all tokens are rejected", "reason", rules.ClaimsProblem)
			}
		}
	}
	if !hasRules {
		p.verifiers.Store(nil) // stops the renewal of their keys
	}
}

// CheckKeys returns an error for each JWT rule of source that has no usable keys for the servers
// that fetch keys with client. Nil arguments mean the same as for [NewPolicies].
func CheckKeys(ctx context.Context, source Source, log *slog.Logger, client *http.Client) error {
	if source == nil {
		return nil
	}
	log = cmp.Or(log, slog.Default())
	var errs []error
	for mesh := range serveropts.Meshes(source.Current()) {
		if rules := authn.RulesOf(mesh); rules != nil {
			v := authn.VerifiersOf(mesh).Verifier(rules, keyClient{client}, log, nil)
			errs = append(errs, v.CheckKeys(ctx))
		}
	}
	return errors.Join(errs...)
}
