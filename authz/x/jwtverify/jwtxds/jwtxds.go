// Package jwtxds compiles the configuration of Envoy's JWT filter for package
// jwtverify. It is separate so that a server's middleware does not depend on
// Envoy's API.
//
// The API of this package may change in any release.
package jwtxds

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"

	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
)

// Provider compiles c, except for its keys and its subjects, which are left to
// the caller. Each note starts with the name of a field that is ignored.
func Provider(c *jwtv3.JwtProvider) (p *jwtverify.Provider, notes []string) {
	var headers []jwtrule.Location
	for _, h := range c.GetFromHeaders() {
		headers = append(headers, jwtrule.Location{Name: h.GetName(), Prefix: h.GetValuePrefix()})
	}
	p = &jwtverify.Provider{
		Issuer:               c.GetIssuer(),
		Audiences:            c.GetAudiences(),
		ClockSkewSeconds:     cmp.Or(uint64(c.GetClockSkewSeconds()), jwtrule.DefaultClockSkew),
		RequireExpiration:    c.GetRequireExpiration() || c.GetMaxLifetime() != nil,
		MaxLifetime:          c.GetMaxLifetime().AsDuration(),
		Locations:            jwtrule.Locations(headers, c.GetFromParams(), c.GetFromCookies()),
		ForwardToken:         c.GetForward(),
		SpaceDelimitedClaims: c.GetNormalizePayloadInMetadata().GetSpaceDelimitedClaims(),
		ClearRouteCache:      c.GetClearRouteCache(),
		PayloadKey:           c.GetPayloadInMetadata(),
		HeaderKey:            c.GetHeaderInMetadata(),
		FailedStatusKey:      c.GetFailedStatusInMetadata(),
	}
	p.Output, notes = compileOutput(c)
	return p, notes
}

func compileOutput(c *jwtv3.JwtProvider) (o jwtrule.Output, notes []string) {
	o.PadPayload = c.GetPadForwardPayloadHeader()
	if name := c.GetForwardPayloadHeader(); name != "" {
		if err := o.SetPayloadHeader(name); err != nil {
			notes = append(notes, "forward_payload_header: "+err.Error())
		}
	}
	for i, to := range c.GetClaimToHeaders() {
		path := strings.Split(to.GetClaimName(), ".")
		if segments := to.GetClaimPath(); len(segments) > 0 {
			path = nil
			for _, s := range segments {
				path = append(path, s.GetKey())
			}
		}
		if err := o.AddClaimHeader(to.GetHeaderName(), path); err != nil {
			notes = append(notes, fmt.Sprintf("claim_to_headers[%d].header_name: %v", i, err))
		}
	}
	return o, notes
}

// Providers holds the providers of a filter by name.
type Providers map[string]*jwtverify.Provider

// Requirement compiles c and resolves the provider names in it.
func (ps Providers) Requirement(c *jwtv3.JwtRequirement) (r jwtverify.Requirement, err error) {
	switch t := c.GetRequiresType().(type) {
	case nil:
		return r, nil
	case *jwtv3.JwtRequirement_ProviderName:
		return ps.requireProvider(t.ProviderName, nil)
	case *jwtv3.JwtRequirement_ProviderAndAudiences:
		return ps.requireProvider(t.ProviderAndAudiences.GetProviderName(), t.ProviderAndAudiences.GetAudiences())
	case *jwtv3.JwtRequirement_AllowMissing:
		return jwtverify.Requirement{Kind: jwtverify.RequireValidIfPresent}, nil
	case *jwtv3.JwtRequirement_AllowMissingOrFailed:
		return jwtverify.Requirement{Kind: jwtverify.RequireValidIfPresent, AllowFailed: true}, nil
	case *jwtv3.JwtRequirement_RequiresAll:
		r.Kind = jwtverify.RequireAll
		r.Children, err = ps.requirements(t.RequiresAll.GetRequirements())
		return r, err
	case *jwtv3.JwtRequirement_RequiresAny:
		return ps.requireAny(t.RequiresAny.GetRequirements())
	case *jwtv3.JwtRequirement_ExtractOnlyWithoutValidation:
		return r, errors.New(
			"extract_only_without_validation: not supported, because policies would trust unverified tokens")
	}
	return r, fmt.Errorf("unsupported requirement type %T", c.GetRequiresType())
}

func (ps Providers) requireProvider(name string, audiences []string) (jwtverify.Requirement, error) {
	p := ps[name]
	if p == nil {
		return jwtverify.Requirement{}, fmt.Errorf("provider %q is not configured", name)
	}
	return jwtverify.Requirement{Kind: jwtverify.RequireOneProvider, Provider: p, Audiences: audiences}, nil
}

func (ps Providers) requirements(list []*jwtv3.JwtRequirement) (all []jwtverify.Requirement, err error) {
	for i, c := range list {
		r, err := ps.Requirement(c)
		if err != nil {
			return nil, fmt.Errorf("requirements[%d]: %w", i, err)
		}
		all = append(all, r)
	}
	return all, nil
}

// requireAny compiles the JWT requirements listed in requires_any, of which a
// request must satisfy one. The entries allow_missing and
// allow_missing_or_failed are stored as flags on the result, and all other
// entries become its children. The flags decide whether to allow a request that
// has no token or that satisfies no child.
func (ps Providers) requireAny(list []*jwtv3.JwtRequirement) (r jwtverify.Requirement, err error) {
	r.Kind = jwtverify.RequireAny
	var children []*jwtv3.JwtRequirement
	for _, c := range list {
		switch c.GetRequiresType().(type) {
		case *jwtv3.JwtRequirement_AllowMissing:
			r.AllowMissing = true
		case *jwtv3.JwtRequirement_AllowMissingOrFailed:
			r.AllowFailed = true
		default:
			children = append(children, c)
		}
	}
	if len(children) == 0 {
		r.Kind = jwtverify.RequireValidIfPresent
	}
	r.Children, err = ps.requirements(children)
	return r, err
}
