package rbac_test

import (
	"fmt"
	"log"

	rbacfilter "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/rbac/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/rbac"
)

// This example compiles an RBAC filter that allows only GET, and evaluates two
// requests.
func Example() {
	const getOnly = `{"rules": {"action": "ALLOW", "policies": {"ns[shop]-policy[read]-rule[0]": {
		"permissions": [{"header": {"name": ":method", "stringMatch": {"exact": "GET"}}}],
		"principals": [{"any": true}]
	}}}}`
	var config rbacfilter.RBAC
	if err := protojson.Unmarshal([]byte(getOnly), &config); err != nil {
		log.Fatal(err)
	}
	filter, err := rbac.FromHTTP(&config)
	if err != nil {
		log.Fatal(err)
	}
	for _, method := range []string{"GET", "POST"} {
		request := &authz.Request{HTTP: true, Method: method, Path: "/cart/1"}
		decision := filter.Enforced.Decide(request)
		fmt.Println(method, decision.Allowed)
		if !decision.Allowed {
			fmt.Print(filter.Enforced.Explain(request))
		}
	}
	// Output:
	// GET true
	// POST false
	// ALLOW policies: no rule matches, so the request is denied
	//    - shop/read, rules[0] does not match
	//        method is "POST", expected "GET"
}
