package authn

import (
	"context"
	"log/slog"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtrule"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
)

// A Verifier verifies the tokens of requests. It is safe for concurrent use.
type Verifier struct {
	rules             *Rules
	client            Client
	log               *slog.Logger
	atWaypoint, atPod *filter // nil without rules
	issuers           map[keyLocation]*issuer
	keyChecks         []keyCheck // for the rules whose keys can be missing
}

type filter struct {
	*jwtverify.Filter
	requirement jwtverify.Requirement
}

func newVerifier(rules *Rules, client Client, log *slog.Logger, previous []*Verifier) *Verifier {
	v := &Verifier{rules: rules, client: client, log: log, issuers: map[keyLocation]*issuer{}}
	cache := jwtverify.NewCache(log)
	newFilter := func(compile func() Filter) *filter {
		if compile == nil {
			return nil
		}
		f := compile()
		var providers []*jwtverify.Provider
		for _, p := range f.Providers {
			for _, note := range p.Notes {
				log.Warn("a JWT rule is not applied exactly as written", "rule", p.Name, "note", note)
			}
			err := v.setKeys(p, previous)
			if err != nil {
				log.Warn("a JWT rule has no keys, so its tokens are rejected", "rule", p.Name, "error", err)
			}
			v.addKeyCheck(p, err)
			providers = append(providers, p.Provider)
		}
		return &filter{jwtverify.NewFilter(providers, cache, nil), f.Requirement}
	}
	v.atWaypoint = newFilter(rules.AtWaypoint)
	v.atPod = newFilter(rules.AtPod)
	return v
}

// Rules returns the rules that v applies.
func (v *Verifier) Rules() *Rules { return v.rules }

// Verify passes r through the waypoint's filter, and then through the pod's. It waits
// only if a token needs keys that are being fetched, and no longer than ctx lasts.
//
// Without a filter at the waypoint, the claims are unknown to its policies. Without one
// at the pod, its policies see the waypoint's, as they see the client's identity. The same
// holds if the pod's filter finds no token; see [setup.Authentication].WithoutToken.
func (v *Verifier) Verify(ctx context.Context, r *authz.Request) *setup.Authentication {
	sent := setup.TokenRequest{Method: r.Method, Path: r.Path, Headers: r.Headers}
	c := &call{Request: NewRequest(&sent, v.rules.ClaimHeaders), ctx: ctx}
	c.View.ClaimsUnknown = true
	a := &c.result
	passed := c.run(v.atWaypoint, r)
	a.AtWaypoint = c.View
	if passed {
		c.run(v.atPod, r)
	}
	a.AtPod = c.View
	if a.AtWaypoint.Token != nil && a.AtPod.Token == nil {
		a.WithoutToken = new(a.AtPod)
		a.AtPod = a.AtWaypoint
	}
	return a
}

// A call is a request that is being verified. It implements [jwtverify.Request].
type call struct {
	Request
	ctx    context.Context
	result setup.Authentication
}

// run applies f, which may be nil, and reports whether the request passes. sent is the
// request as the client sent it.
func (c *call) run(f *filter, sent *authz.Request) bool {
	if f == nil {
		return true
	}
	c.View.Token = nil
	c.View.Payload = nil
	c.View.ClaimsUnknown = false
	f.RemoveOutputHeaders(c)
	if jwtrule.IsPreflight(c) {
		return true
	}
	result := f.Verify(c, &f.requirement, time.Now())
	a := &c.result
	if a.Status, a.Body = result.Reply(); a.Status == 0 {
		return true
	}
	a.Reason = result.Reason()
	a.Challenge = result.Challenge(sent.Scheme, sent.Authority, sent.Path)
	return false
}

func (c *call) Accept(_ *jwtverify.Provider, t *jwtverify.VerifiedToken) {
	c.View.Token = t
	c.View.Payload = t.Payload
}

func (c *call) RecordFailure(*jwtverify.Provider, jwtverify.Status) {}

func (c *call) Wait(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-c.ctx.Done():
		return false
	}
}
