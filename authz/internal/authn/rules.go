// Package authn verifies tokens in a server that has no proxy in front of it. It
// runs the proxy's own filter, package jwtverify, and gets the keys as istiod does.
package authn

import (
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/gowaypoint/gowaypoint/authz/internal/setup"
	"github.com/gowaypoint/gowaypoint/authz/x/jwtverify"
)

// Rules holds the RequestAuthentications of one load.
type Rules struct {
	// AtWaypoint and AtPod compile the filters of the two proxies that the server stands
	// in for. Each is nil if that proxy has no rules.
	AtWaypoint, AtPod func() Filter
	// ClaimHeaders is that of [setup.Mesh].
	ClaimHeaders []string
	// ClaimsProblem, if not empty, says why every token is rejected if the program
	// verifies tokens itself.
	ClaimsProblem string
	// Verifiers is shared by all loads of one watcher.
	Verifiers *Verifiers
	// Keys, if not nil, replaces the keys of every rule.
	Keys *jwtverify.KeySet
}

// RulesOf returns the rules of mesh, or nil if it has none. mesh may be nil.
func RulesOf(mesh *setup.Mesh) *Rules {
	if mesh == nil {
		return nil
	}
	rules, _ := mesh.JWTRules.(*Rules)
	return rules
}

// A Filter is the JWT filter of one proxy, before its providers have keys.
type Filter struct {
	Providers   []Provider
	Requirement jwtverify.Requirement
}

// A Provider is one JWT rule.
type Provider struct {
	*jwtverify.Provider
	Name  string   // for the log
	Notes []string // on settings that are ignored
	// These are the rule's fields jwks, jwksUri and timeout. Each may be zero.
	JWKS, JWKSURI string
	Timeout       time.Duration
}

// maxClients limits the verifiers that are kept for a program that creates a client
// for each request.
const maxClients = 8

// Verifiers holds the latest [Verifier] for each client. They are kept with the policies,
// because some routers create their middleware for each request, and a gRPC server has two
// interceptors. The zero value is ready for use.
type Verifiers struct {
	mu     sync.Mutex
	latest []*Verifier
}

// Clear drops the verifiers, so that their keys are no longer renewed once no server uses them.
func (all *Verifiers) Clear() {
	all.mu.Lock()
	defer all.mu.Unlock()
	all.latest = nil
}

// Verifier returns the verifier for r that fetches keys with client. If there is none yet, it
// creates one, which logs to log. That takes over the keys that it needs from its
// predecessor, and from those in previous, which must have the same client.
func (r *Rules) Verifier(client Client, log *slog.Logger, previous []*Verifier) *Verifier {
	all := r.Verifiers
	all.mu.Lock()
	defer all.mu.Unlock()
	if i := slices.IndexFunc(all.latest, func(v *Verifier) bool { return v.client == client }); i >= 0 {
		if all.latest[i].rules == r {
			return all.latest[i]
		}
		previous = append(slices.Clip(previous), all.latest[i])
		all.latest = slices.Delete(all.latest, i, i+1)
	}
	if len(all.latest) == maxClients {
		all.latest = slices.Delete(all.latest, 0, 1)
	}
	v := newVerifier(r, client, log, previous)
	all.latest = append(all.latest, v)
	return v
}
