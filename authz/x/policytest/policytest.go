// Package policytest runs tables of cases against policies: who asks for what, and what is to come of it.
//
//	defaults: {for: Service/shop/cart, host: cart}
//	clients:
//	  web: cluster.local/ns/shop/sa/web
//	cases:
//	- name: shoppers read their cart
//	  from: [web]
//	  to: [GET /cart, HEAD /cart]
//	  expect: allow
//	  by: shop/readers
//	- name: the rest of the table
//	  to:            [GET /cart, POST /cart]
//	  expect:
//	    web:         [allow,     deny]
//	    nobody:      deny
//
// [Parse] reads a table, [Run] asks, and [Result] tells what went wrong, with the nearest reason, and which rules no case has
// hit. The fields are explained on [Parse].
//
// It is part of the command line's inside, which may change with any release: see docs/reference/compatibility.md.
package policytest

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// Case is one request with what is expected of it.
type Case struct {
	Name string // with the client and the operation, if the table has several under one name
	File string
	Line int
	// For is the target, such as Service/shop/cart; "" for the one that the caller chooses.
	For    string
	Query  query.Query
	Expect Expectation
}

// Where is the case's place, for an editor.
func (c *Case) Location() string { return fmt.Sprintf("%s:%d", c.File, c.Line) }

// Expectation is a verdict, and optionally who gives it.
type Expectation struct {
	Decision Decision
	// By is <namespace>/<name> of a policy, optionally with a rule in brackets; "none" for no policy; "" for any.
	DecidedBy string
}

func (e Expectation) String() string {
	if e.DecidedBy == "" {
		return string(e.Decision)
	}
	return string(e.Decision) + " by " + e.DecidedBy
}

// Verdict is what becomes of a request.
type Decision string

// The verdicts.
const (
	Allowed   Decision = "ALLOWED"
	Denied    Decision = "DENIED"
	Delegated Decision = "ASKED" // it passes if an extension provider (action CUSTOM) agrees
)

func decisionFromString(s string) (Decision, bool) {
	switch strings.ToLower(s) {
	case "allow", "allowed":
		return Allowed, true
	case "deny", "denied":
		return Denied, true
	case "ask", "asked":
		return Delegated, true
	}
	return "", false
}
