// Package authn verifies tokens in a server that has no proxy in front of it. It
// runs the proxy's own filter, package jwtverify, and gets the keys as istiod does.
package authn

import (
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
