package jwtauthn

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filters/callout"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
	"github.com/gowaypoint/gowaypoint/waypoint/route"

	jwtv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/jwt_authn/v3"
	matcherv3 "github.com/envoyproxy/go-control-plane/envoy/type/matcher/v3"
)

// defaultSkew is how far clocks may be apart, in seconds.
const defaultSkew = 60

// provider is a compiled JwtProvider: whose tokens are good, and what becomes of them.
type provider struct {
	number    uint64
	issuer    string
	audiences audiences
	subjects  *route.Names // nil: any
	skew      uint64
	expires   bool          // a token must say until when it is good
	lifetime  time.Duration // for how long it may be good from now; 0: any
	places    locations

	local  *keySet // nil: there are none
	remote *remote // nil: keys are local

	forward           bool
	output            output
	clearRoute        bool
	payloadKey        string // in the metadata; "": not there
	headerKey, failed string // likewise
}

// audiences are those that a token may have. None: any.
type audiences []string

func newAudiences(list []string) (a audiences) {
	for _, s := range list {
		a = append(a, bareAudience(s))
	}
	return a
}

func (a audiences) allow(list []string) bool {
	return len(a) == 0 || slices.ContainsFunc(list, func(s string) bool { return slices.Contains(a, bareAudience(s)) })
}

// bareAudience takes off what Envoy does not compare: the scheme of a URL, and a slash at the end.
func bareAudience(s string) string {
	if rest, ok := strings.CutPrefix(s, "http://"); ok {
		s = rest
	} else {
		s = strings.TrimPrefix(s, "https://")
	}
	return strings.TrimSuffix(s, "/")
}

func newProvider(c *jwtv3.JwtProvider, m *memory) (p *provider, notes []string, err error) {
	p = &provider{
		number: m.providers.Add(1), issuer: c.GetIssuer(), audiences: newAudiences(c.GetAudiences()),
		skew:    cmp.Or(uint64(c.GetClockSkewSeconds()), defaultSkew),
		expires: c.GetRequireExpiration() || c.GetMaxLifetime() != nil, lifetime: c.GetMaxLifetime().AsDuration(),
		places: locationsOf(c), forward: c.GetForward(), clearRoute: c.GetClearRouteCache(),
		payloadKey: c.GetPayloadInMetadata(), headerKey: c.GetHeaderInMetadata(), failed: c.GetFailedStatusInMetadata(),
	}
	if s := c.GetSubjects(); s != nil {
		names, err := route.CompileNames(&matcherv3.ListStringMatcher{Patterns: []*matcherv3.StringMatcher{s}})
		if err != nil {
			return nil, nil, fmt.Errorf("subjects: %w", err)
		}
		p.subjects = &names
	}
	p.output, notes = newOutput(c)
	switch keys := c.GetJwksSourceSpecifier().(type) {
	case *jwtv3.JwtProvider_RemoteJwks:
		s, err := newSource(keys.RemoteJwks)
		if err != nil {
			return nil, nil, fmt.Errorf("remote_jwks.%w", err)
		}
		p.remote = m.remote(s)
	case *jwtv3.JwtProvider_LocalJwks:
		text, err := callout.Inline(keys.LocalJwks)
		if err != nil {
			return nil, nil, fmt.Errorf("local_jwks: %w", err)
		}
		if p.local, err = parseKeys(text); err != nil { // requests without a token go on
			notes = append(notes, "local_jwks: all tokens will be rejected: "+err.Error())
		} else if why := p.local.unfetched(); why != "" {
			notes = append(notes, "local_jwks: all tokens from issuer "+strconv.Quote(p.issuer)+" will be rejected: "+why)
		}
	}
	return p, notes, nil
}

// accepted is a verified token with all that a request takes from it. Requests share it: nobody changes it.
type accepted struct {
	facts
	text    string
	set     *keySet // which verified it
	headers []string
	invalid string          // the header that can't be sent; "": none
	payload *structpb.Value // for the metadata; nil: it is not wanted
	header  *structpb.Value
	size    int // in memory, about
}

// take verifies one token of the request. what it proves is a, which may be there when the status is bad.
func (p *provider) take(c *check, f *found, wanted audiences) (*accepted, status) {
	a := c.f.memory.tokens.get(p.number, f.text)
	c.f.counts.remembered(a != nil)
	var t *token
	if a != nil {
		c.about = &a.facts
	} else {
		var s status
		// It may stay for long, and the request's text is part of a larger one.
		if t, s = parse(strings.Clone(f.text)); s != valid {
			return nil, s
		}
		c.about = &t.facts
	}
	if s := p.allows(c, f, c.about, wanted); s != valid {
		return nil, s
	}
	set, s := p.keys(c)
	if s != valid {
		return nil, s
	}
	if a != nil && a.set == set {
		return a, valid
	}
	if t == nil { // the keys have changed
		if t, s = parse(a.text); s != valid {
			return nil, s
		}
	}
	if s = set.verify(t); s == unknownKey && p.remote != nil {
		if set, s = p.newerKeys(c, set); s == valid {
			s = set.verify(t)
		}
	}
	if s != valid {
		if set != nil {
			c.unfetched = cmp.Or(set.unfetched(), c.unfetched)
		}
		return nil, s
	}
	a = p.accept(t, set)
	c.f.memory.tokens.put(p.number, a)
	return a, valid
}

// allows checks what a token says of itself, at each use.
func (p *provider) allows(c *check, f *found, t *facts, wanted audiences) status {
	if !f.allows(t.issuer) {
		return unknownIssuer
	}
	now := uint64(max(c.now.Unix(), 0))
	if s := t.current(now, p.skew); s != valid {
		return s
	}
	if wanted == nil {
		wanted = p.audiences
	}
	switch {
	case !wanted.allow(t.audiences):
		return wrongAudience
	case p.subjects != nil && !p.subjects.Match(t.subject):
		return notVerified
	case p.expires && !t.hasExpiry:
		return notVerified
	case p.lifetime > 0 && t.expires > now && t.expires-now >= uint64(p.lifetime/time.Second):
		return notVerified
	case f.more && p.forward:
		return multipleTokens
	}
	return valid
}

func (p *provider) keys(c *check) (*keySet, status) {
	if p.remote == nil {
		if p.local == nil {
			return nil, noValidKeys
		}
		return p.local, valid
	}
	set, err := p.remote.keys(c.x, c.now, c.f.counts)
	if err != nil {
		c.unfetched = "the waypoint could not fetch the JWKS from " + p.remote.scheme + "://" + p.remote.authority + p.remote.path
	}
	return set, c.fetchStatus(err)
}

// newerKeys asks for keys that came after set; without any, the token's key stays unknown.
func (p *provider) newerKeys(c *check, set *keySet) (*keySet, status) {
	newer, err := p.remote.newer(c.x, set, c.now, c.f.counts)
	if err == nil && newer == nil {
		return nil, unknownKey
	}
	return newer, c.fetchStatus(err)
}

// fetchStatus notes that the client has gone while keys were fetched.
func (c *check) fetchStatus(err error) status {
	if err == nil {
		return valid
	}
	c.gone = c.gone || errors.Is(err, callout.ErrGone)
	return fetchFailed
}

// accept works out what requests take from a token.
func (p *provider) accept(t *token, set *keySet) *accepted {
	a := &accepted{facts: t.facts, text: t.text, set: set}
	a.headers, a.invalid = p.output.headers(t)
	a.size = accountedToken + len(t.text)
	for _, h := range a.headers {
		a.size += len(h)
	}
	if p.payloadKey != "" {
		a.payload = structpb.NewStructValue(p.output.normalised(t.claims))
		a.size += sizeOf(a.payload)
	}
	if p.headerKey != "" {
		a.header = structpb.NewStructValue(t.header)
		a.size += sizeOf(a.header)
	}
	return a
}

// apply gives a request what the token has for it.
func (p *provider) apply(c *check, f *found, a *accepted) {
	h := c.x.Request
	c.invalid = cmp.Or(c.invalid, a.invalid)
	for i := 0; i < len(a.headers); i += 2 {
		h.Fields.Append(a.headers[i], a.headers[i+1])
	}
	if !p.forward {
		f.remove(h)
	}
	if a.header != nil {
		c.x.Metadata.Set(namespace, p.headerKey, a.header)
	}
	if a.payload != nil {
		c.x.Metadata.Set(namespace, p.payloadKey, a.payload)
	}
	if p.clearRoute && (a.payload != nil || len(a.headers) > 0) {
		c.x.ClearRoute()
	}
}

// removeOutputs removes what only a token may say.
func (p *provider) removeOutputs(h *message.Head) {
	for _, name := range p.output.names {
		h.Fields.DelName(name)
	}
}
