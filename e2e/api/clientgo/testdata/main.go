// This program imports the parts of client-go that share dependencies with
// gowaypoint. The typed clients would only add minutes to the build.
package main

import (
	"fmt"
	"log"

	_ "k8s.io/apimachinery/pkg/util/managedfields"
	_ "k8s.io/client-go/openapi"
	_ "k8s.io/client-go/rest"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
)

func main() {
	chain, err := policyfile.Parse("{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p}, spec: {}}")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("allowed:", chain.Decide(&authz.Request{HTTP: true, Method: "GET", Path: "/"}).Allowed)
}
