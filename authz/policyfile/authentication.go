package policyfile

import (
	"maps"
	"slices"

	security "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz/internal/authn"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify/jwtxds"
	"github.com/gowaypoint/gowaypoint/authz/x/model/manifest"
)

// proxies returns the waypoint and the sidecar that a stands in for.
func (a *application) proxies() [2]*manifest.Target {
	return [2]*manifest.Target{&a.waypoint, {Target: a.sidecar}}
}

// appliedAuthentications returns the RequestAuthentications that apply to a.
func (a *application) appliedAuthentications() map[*manifest.RequestAuthentication]bool {
	applied := map[*manifest.RequestAuthentication]bool{}
	for _, proxy := range a.proxies() {
		for _, auth := range a.set.AuthenticationsFor(proxy) {
			applied[auth] = true
		}
	}
	return applied
}

// useAuthentications makes mesh apply the RequestAuthentications of a, if it has any.
func (a *application) useAuthentications(mesh *setup.Mesh) (err error) {
	proxies := a.proxies()
	rules := &authn.Rules{}
	if rules.AtWaypoint, err = jwtFilterCompiler(a.set, proxies[0]); err != nil {
		return err
	}
	if rules.AtPod, err = jwtFilterCompiler(a.set, proxies[1]); err != nil {
		return err
	}

	claims := newClaimsAuthenticator(a.set, proxies[:])
	if claims == nil {
		return nil
	}
	rules.ClaimHeaders = claims.claimHeaders
	rules.ClaimsProblem = claims.problem
	mesh.Authenticate = claims.authenticate
	mesh.ClaimHeaders = claims.claimHeaders
	mesh.JWTRules = rules
	return nil
}

// jwtFilterCompiler returns a function that compiles the JWT filter which istiod would send
// to proxy, or nil if it would send none. It returns an error if istiod's webhook would reject
// a rule of proxy, or the target of any RequestAuthentication, which may be meant for proxy.
func jwtFilterCompiler(set *manifest.Set, proxy *manifest.Target) (func() authn.Filter, error) {
	// The server runs the filter and gets the keys itself, so istiod's version does not matter.
	target := proxy.Target
	target.Version = istio.Newest
	translated, err := istio.Authenticate(set.IstioAuthentications(), target)
	if err != nil {
		return nil, toOpaqueError(set.LocateErrors(err))
	}
	if translated.Config == nil {
		return nil, nil
	}
	return func() authn.Filter { return compileJWTFilter(translated) }, nil
}

func compileJWTFilter(translated *istio.Authentication) (f authn.Filter) {
	providers := jwtxds.Providers{}
	for _, name := range slices.Sorted(maps.Keys(translated.Rules)) {
		rule := translated.Rules[name]
		p := authn.Provider{
			Name:    rule.Name,
			JWKS:    rule.Spec.GetJwks(),
			JWKSURI: rule.Spec.GetJwksUri(),
			Timeout: rule.Spec.GetTimeout().AsDuration(),
		}
		p.Provider, p.Notes = jwtxds.Provider(translated.Config.GetProviders()[name])
		providers[name] = p.Provider
		f.Providers = append(f.Providers, p)
	}
	var err error
	if f.Requirement, err = providers.Requirement(translated.Config.GetRules()[0].GetRequires()); err != nil {
		panic("policyfile: package istio has generated an invalid JWT requirement: " + err.Error())
	}
	return f
}

// A proxyRule is a JWT rule at one of the application's proxies.
type proxyRule struct {
	proxy int // indexes the result of proxies
	spec  *security.JWTRule
	name  string // of its RequestAuthentication
}

// jwtRules returns the JWT rules that apply to a.
func (a *application) jwtRules() (all []proxyRule) {
	for i, proxy := range a.proxies() {
		for _, auth := range a.set.AuthenticationsFor(proxy) {
			for _, spec := range auth.Spec.GetJwtRules() {
				all = append(all, proxyRule{i, spec, auth.Namespace + "/" + auth.Name})
			}
		}
	}
	return all
}
