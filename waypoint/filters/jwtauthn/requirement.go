package jwtauthn

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/xdsvalue"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
)

// need is the kind of a requirement.
type requirementKind uint8

const (
	requireNothing requirementKind = iota
	requireOneProvider
	requireIfPresent // allow_missing or allow_missing_or_failed that stands alone: tokens of all providers are looked at
	requireAny
	requireAll
)

// requirement is a compiled JwtRequirement.
type requirement struct {
	kind      requirementKind
	provider  *provider
	audiences audienceList // in place of the provider's
	children  []requirement
	// orMissing belongs to anyOf, orFailed to anyProvider too, which never needs a token.
	allowMissing, allowFailed bool
}

// compileRequirement finds the providers that a requirement names.
func (f *httpFilter) compileRequirement(c *jwtv3.JwtRequirement) (r requirement, err error) {
	switch t := c.GetRequiresType().(type) {
	case nil:
		return requirement{}, nil
	case *jwtv3.JwtRequirement_ProviderName:
		return f.compileProviderRequirement(t.ProviderName, nil)
	case *jwtv3.JwtRequirement_ProviderAndAudiences:
		return f.compileProviderRequirement(t.ProviderAndAudiences.GetProviderName(),
			t.ProviderAndAudiences.GetAudiences())
	case *jwtv3.JwtRequirement_AllowMissing:
		return requirement{kind: requireIfPresent}, nil
	case *jwtv3.JwtRequirement_AllowMissingOrFailed:
		return requirement{kind: requireIfPresent, allowFailed: true}, nil
	case *jwtv3.JwtRequirement_RequiresAll:
		r.kind = requireAll
		r.children, err = f.compileRequirements(t.RequiresAll.GetRequirements())
		return r, err
	case *jwtv3.JwtRequirement_RequiresAny:
		return f.compileRequiresAny(t.RequiresAny.GetRequirements())
	case *jwtv3.JwtRequirement_ExtractOnlyWithoutValidation:
		return r, errors.New(
			"extract_only_without_validation: not supported, because policies would trust unverified tokens")
	}
	return r, fmt.Errorf("unsupported requirement type %T", c.GetRequiresType())
}

func (f *httpFilter) compileProviderRequirement(name string, only []string) (requirement, error) {
	p := f.providers[name]
	if p == nil {
		return requirement{}, fmt.Errorf("provider %q is not configured", name)
	}
	return requirement{kind: requireOneProvider, provider: p, audiences: newAudienceList(only)}, nil
}

func (f *httpFilter) compileRequirements(list []*jwtv3.JwtRequirement) ([]requirement, error) {
	return xdsvalue.CompileEach("requirements[%d]: %w", list, f.compileRequirement)
}

// compileAny takes out the parts that only allow something: they say what a token that is missing, or that all others refuse, means.
func (f *httpFilter) compileRequiresAny(list []*jwtv3.JwtRequirement) (r requirement, err error) {
	r.kind = requireAny
	var real []*jwtv3.JwtRequirement
	for _, c := range list {
		switch c.GetRequiresType().(type) {
		case *jwtv3.JwtRequirement_AllowMissing:
			r.allowMissing = true
		case *jwtv3.JwtRequirement_AllowMissingOrFailed:
			r.allowFailed = true
		default:
			real = append(real, c)
		}
	}
	if len(real) == 0 {
		r.kind = requireIfPresent
	}
	r.children, err = f.compileRequirements(real)
	return r, err
}

// met asks whether the request has what is required. The status says what is wrong, in the words that Envoy would choose.
func (r *requirement) evaluate(c *requestCheck) verifyStatus {
	switch r.kind {
	case requireOneProvider:
		return r.evaluateProvider(c)
	case requireIfPresent:
		return r.evaluateIfPresent(c)
	case requireAll:
		for i := range r.children {
			if s := r.children[i].evaluate(c); s != statusValid {
				return s
			}
		}
	case requireAny:
		return r.evaluateAny(c)
	}
	return statusValid
}

// any prefers to tell what is wrong with a token over that it is another issuer's, and that over that there is none.
func (r *requirement) evaluateAny(c *requestCheck) verifyStatus {
	worst := statusMissing
	for i := range r.children {
		s := r.children[i].evaluate(c)
		if s == statusValid || c.clientAborted {
			return s
		}
		if s != statusMissing && s != statusUnknownIssuer || worst == statusMissing {
			worst = s
		}
	}
	if r.allowFailed || r.allowMissing && worst == statusMissing {
		return statusValid
	}
	return worst
}

// usual is how many tokens a request has at most, usually: for so many no memory is taken.
const typicalMaxTokens = 4

// byProvider asks for a token of one provider. All that are where it looks must be good, or the endpoint might use a bad one.
func (r *requirement) evaluateProvider(c *requestCheck) verifyStatus {
	p := r.provider
	p.removeOutputHeaders(c.exchange.Request)
	var list [typicalMaxTokens]extractedToken
	tokens := p.locations.findTokens(c.exchange.Request, list[:0])
	if len(tokens) == 0 {
		return c.recordFailure(c.filter.soleProvider, statusMissing)
	}
	for i := range slices.Backward(tokens) {
		a, s := p.verifyToken(c, &tokens[i], r.audiences)
		if s != statusValid {
			return c.recordFailure(p, s)
		}
		p.applyToRequest(c, &tokens[i], a)
	}
	return statusValid
}

// byAnybody looks at the tokens of all providers, of which none is required.
func (r *requirement) evaluateIfPresent(c *requestCheck) verifyStatus {
	var list [typicalMaxTokens]extractedToken
	tokens := c.filter.locations.findTokens(c.exchange.Request, list[:0])
	if len(tokens) == 0 {
		return statusValid
	}
	first := statusValid
	for i := range slices.Backward(tokens) {
		p, s := c.filter.providerForToken(tokens[i].raw)
		if s == statusValid {
			var a *verifiedToken
			if a, s = p.verifyToken(c, &tokens[i], nil); s == statusValid {
				p.applyToRequest(c, &tokens[i], a)
				continue
			}
		}
		if c.recordFailure(p, s); first == statusValid {
			first = s
		}
		if c.clientAborted {
			return s
		}
	}
	if r.allowFailed {
		return statusValid
	}
	return first
}

// issuedBy finds the provider of a token's issuer, or else the first one that takes any.
func (f *httpFilter) providerForToken(text string) (*provider, verifyStatus) {
	t, s := parseToken(text)
	if s != statusValid {
		return f.soleProvider, s
	}
	var other *provider
	for _, name := range slices.Sorted(maps.Keys(f.providers)) {
		switch p := f.providers[name]; {
		case p.issuer == t.issuer:
			return p, statusValid
		case p.issuer == "" && other == nil:
			other = p
		}
	}
	if other == nil {
		return f.soleProvider, statusUnknownIssuer
	}
	return other, statusValid
}

// fail notes a status in the metadata, if the provider wants that. nil: nobody does.
func (c *requestCheck) recordFailure(p *provider, s verifyStatus) verifyStatus {
	if p != nil && p.failedStatusKey != "" {
		c.exchange.Metadata.Set(metadataNamespace, p.failedStatusKey,
			structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{
				"code": structpb.NewNumberValue(float64(s)), "message": structpb.NewStringValue(s.String()),
			}}))
	}
	return s
}
