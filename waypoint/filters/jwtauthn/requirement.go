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
type need uint8

const (
	nothing need = iota
	oneProvider
	anyProvider // allow_missing or allow_missing_or_failed that stands alone: tokens of all providers are looked at
	anyOf
	allOf
)

// requirement is a compiled JwtRequirement.
type requirement struct {
	need      need
	provider  *provider
	audiences audiences // in place of the provider's
	parts     []requirement
	// orMissing belongs to anyOf, orFailed to anyProvider too, which never needs a token.
	orMissing, orFailed bool
}

// compileRequirement finds the providers that a requirement names.
func (f *httpFilter) compileRequirement(c *jwtv3.JwtRequirement) (r requirement, err error) {
	switch t := c.GetRequiresType().(type) {
	case nil:
		return requirement{}, nil
	case *jwtv3.JwtRequirement_ProviderName:
		return f.requireProvider(t.ProviderName, nil)
	case *jwtv3.JwtRequirement_ProviderAndAudiences:
		return f.requireProvider(t.ProviderAndAudiences.GetProviderName(), t.ProviderAndAudiences.GetAudiences())
	case *jwtv3.JwtRequirement_AllowMissing:
		return requirement{need: anyProvider}, nil
	case *jwtv3.JwtRequirement_AllowMissingOrFailed:
		return requirement{need: anyProvider, orFailed: true}, nil
	case *jwtv3.JwtRequirement_RequiresAll:
		r.need = allOf
		r.parts, err = f.compileRequirements(t.RequiresAll.GetRequirements())
		return r, err
	case *jwtv3.JwtRequirement_RequiresAny:
		return f.compileAny(t.RequiresAny.GetRequirements())
	case *jwtv3.JwtRequirement_ExtractOnlyWithoutValidation:
		return r, errors.New("extract_only_without_validation: not supported, because policies would trust unverified tokens")
	}
	return r, fmt.Errorf("unsupported requirement type %T", c.GetRequiresType())
}

func (f *httpFilter) requireProvider(name string, only []string) (requirement, error) {
	p := f.providers[name]
	if p == nil {
		return requirement{}, fmt.Errorf("provider %q is not configured", name)
	}
	return requirement{need: oneProvider, provider: p, audiences: newAudiences(only)}, nil
}

func (f *httpFilter) compileRequirements(list []*jwtv3.JwtRequirement) ([]requirement, error) {
	return xdsvalue.Each("requirements[%d]: %w", list, f.compileRequirement)
}

// compileAny takes out the parts that only allow something: they say what a token that is missing, or that all others refuse, means.
func (f *httpFilter) compileAny(list []*jwtv3.JwtRequirement) (r requirement, err error) {
	r.need = anyOf
	var real []*jwtv3.JwtRequirement
	for _, c := range list {
		switch c.GetRequiresType().(type) {
		case *jwtv3.JwtRequirement_AllowMissing:
			r.orMissing = true
		case *jwtv3.JwtRequirement_AllowMissingOrFailed:
			r.orFailed = true
		default:
			real = append(real, c)
		}
	}
	if len(real) == 0 {
		r.need = anyProvider
	}
	r.parts, err = f.compileRequirements(real)
	return r, err
}

// met asks whether the request has what is required. The status says what is wrong, in the words that Envoy would choose.
func (r *requirement) met(c *check) status {
	switch r.need {
	case oneProvider:
		return r.byProvider(c)
	case anyProvider:
		return r.byAnybody(c)
	case allOf:
		for i := range r.parts {
			if s := r.parts[i].met(c); s != valid {
				return s
			}
		}
	case anyOf:
		return r.any(c)
	}
	return valid
}

// any prefers to tell what is wrong with a token over that it is another issuer's, and that over that there is none.
func (r *requirement) any(c *check) status {
	worst := missing
	for i := range r.parts {
		s := r.parts[i].met(c)
		if s == valid || c.gone {
			return s
		}
		if s != missing && s != unknownIssuer || worst == missing {
			worst = s
		}
	}
	if r.orFailed || r.orMissing && worst == missing {
		return valid
	}
	return worst
}

// usual is how many tokens a request has at most, usually: for so many no memory is taken.
const usual = 4

// byProvider asks for a token of one provider. All that are where it looks must be good, or the endpoint might use a bad one.
func (r *requirement) byProvider(c *check) status {
	p := r.provider
	p.removeOutputs(c.x.Request)
	var list [usual]found
	tokens := p.places.find(c.x.Request, list[:0])
	if len(tokens) == 0 {
		return c.fail(c.f.single, missing)
	}
	for i := range slices.Backward(tokens) {
		a, s := p.take(c, &tokens[i], r.audiences)
		if s != valid {
			return c.fail(p, s)
		}
		p.apply(c, &tokens[i], a)
	}
	return valid
}

// byAnybody looks at the tokens of all providers, of which none is required.
func (r *requirement) byAnybody(c *check) status {
	var list [usual]found
	tokens := c.f.places.find(c.x.Request, list[:0])
	if len(tokens) == 0 {
		return valid
	}
	first := valid
	for i := range slices.Backward(tokens) {
		p, s := c.f.issuedBy(tokens[i].text)
		if s == valid {
			var a *accepted
			if a, s = p.take(c, &tokens[i], nil); s == valid {
				p.apply(c, &tokens[i], a)
				continue
			}
		}
		if c.fail(p, s); first == valid {
			first = s
		}
		if c.gone {
			return s
		}
	}
	if r.orFailed {
		return valid
	}
	return first
}

// issuedBy finds the provider of a token's issuer, or else the first one that takes any.
func (f *httpFilter) issuedBy(text string) (*provider, status) {
	t, s := parse(text)
	if s != valid {
		return f.single, s
	}
	var other *provider
	for _, name := range slices.Sorted(maps.Keys(f.providers)) {
		switch p := f.providers[name]; {
		case p.issuer == t.issuer:
			return p, valid
		case p.issuer == "" && other == nil:
			other = p
		}
	}
	if other == nil {
		return f.single, unknownIssuer
	}
	return other, valid
}

// fail notes a status in the metadata, if the provider wants that. nil: nobody does.
func (c *check) fail(p *provider, s status) status {
	if p != nil && p.failed != "" {
		c.x.Metadata.Set(namespace, p.failed, structpb.NewStructValue(&structpb.Struct{Fields: map[string]*structpb.Value{
			"code": structpb.NewNumberValue(float64(s)), "message": structpb.NewStringValue(s.String()),
		}}))
	}
	return s
}
