// Package policytest runs tables of test cases against policies. Each case
// describes a client, a request and the expected decision.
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
//	  to: [GET /cart, POST /cart]
//	  expect:
//	    web: [allow, deny]
//	    nobody: deny
//
// [Parse] reads a table and documents its format. [MeshUnderTest.Run] evaluates
// the cases. The [Result] lists each failure with its most likely reason, and
// the rules that no case exercises.
//
// The API of this package may change in any release.
package policytest

import (
	"fmt"
	"strings"

	"github.com/gowaypoint/gowaypoint/authz/x/query"
)

// A Case is one request together with its expected decision.
type Case struct {
	// Name is the name from the table. If the table entry expands to several
	// cases, the client and operation are appended.
	Name string
	File string
	Line int
	// TargetName is the target, such as Service/shop/cart. If it is empty,
	// [MeshUnderTest.TargetOptions] selects the target.
	TargetName string
	Query      query.Query
	// Anonymous is true if the client is "nobody", which cannot use mutual TLS. A
	// case that names no client stands for an unspecified client in the mesh.
	Anonymous bool
	// Release is the Istio version that the case's file names, such as "1.30" or
	// "1.31.4". If it is empty, the case runs in that of the [MeshUnderTest].
	Release string
	Expect  Expectation
}

// Location returns the position of the case as file:line.
func (c *Case) Location() string { return fmt.Sprintf("%s:%d", c.File, c.Line) }

// An Expectation is the expected decision for a request and, optionally, the
// policy that must make it.
type Expectation struct {
	Decision Decision
	// DecidedBy is the <namespace>/<name> of the deciding policy, optionally
	// followed by a rule index in brackets. It is "none" if no policy may
	// match, and empty if any policy may decide.
	DecidedBy string
}

func (e Expectation) String() string {
	if e.DecidedBy == "" {
		return string(e.Decision)
	}
	return string(e.Decision) + " by " + e.DecidedBy
}

// A Decision is the outcome of evaluating a request.
type Decision string

// The possible decisions.
const (
	Allowed Decision = "ALLOWED"
	Denied  Decision = "DENIED"
	// Delegated means that the request passes if an extension provider (action
	// CUSTOM) allows it.
	Delegated Decision = "ASKED"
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
