// Command library evaluates a request against an AuthorizationPolicy. Run it in
// the root of the repository.
package main

import (
	"fmt"
	"log"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
)

func main() {
	chain, err := policyfile.Load("docs/examples/policy.yaml")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Print(chain.Explain(&authz.Request{HTTP: true, Method: "POST", Path: "/cart"}))
}
