package policyfile_test

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	security "istio.io/api/security/v1beta1"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/istio"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
)

const allowGetPolicy = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec:
  rules:
  - to: [{operation: {methods: [GET]}}]
`

// This example loads a directory of policies and evaluates two requests.
func ExampleLoad() {
	dir, err := os.MkdirTemp("", "policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := os.WriteFile(filepath.Join(dir, "cart.yaml"), []byte(allowGetPolicy), 0o600); err != nil {
		fmt.Println(err)
		return
	}
	chain, err := policyfile.Load(dir)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(chain.Decide(&authz.Request{HTTP: true, Method: "GET", Path: "/cart"}).Allowed)
	fmt.Println(chain.Decide(&authz.Request{HTTP: true, Method: "POST", Path: "/cart"}).Allowed)
	// Output:
	// true
	// false
}

// This example parses policies from a string and prints the decisions.
func ExampleParse() {
	chain, err := policyfile.Parse(allowGetPolicy)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(chain.Decide(&authz.Request{HTTP: true, Method: "GET", Path: "/cart"}))
	fmt.Println(chain.Decide(&authz.Request{HTTP: true, Method: "POST", Path: "/cart"}))
	_, err = policyfile.Parse("kind: AuthorizationPolicy")
	fmt.Println(err)
	// Output:
	// allowed by ns[shop]-policy[read]-rule[0]
	// denied: no ALLOW policy matched
	// policies:1: document 1, AuthorizationPolicy: apiVersion is missing
}

// This example changes policies while the program runs. An invalid change
// leaves the previous policies in effect.
func ExampleOptions_Watch() {
	dir, err := os.MkdirTemp("", "policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = os.RemoveAll(dir) }()
	save := func(text string) { // renames, so the file is never empty
		draft := filepath.Join(dir, "cart.draft")
		if err := errors.Join(os.WriteFile(draft, []byte(text), 0o600),
			os.Rename(draft, filepath.Join(dir, "cart.yaml"))); err != nil {
			fmt.Println(err)
		}
	}
	save(allowGetPolicy)
	changed := make(chan error)
	watcher, err := policyfile.Options{
		Every:   10 * time.Millisecond,
		Log:     slog.New(slog.DiscardHandler),
		Changed: func(err error) { changed <- err },
	}.Watch(dir)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer watcher.Close()
	post := &authz.Request{HTTP: true, Method: "POST", Path: "/cart"}
	fmt.Println("POST:", watcher.Current().Decide(post).Allowed)

	save(allowGetPolicy + "        methodes: [POST]\n")
	fmt.Println("a mistake:", <-changed != nil)
	fmt.Println("POST:", watcher.Current().Decide(post).Allowed)

	save("# everybody may do everything\n" + allowGetPolicy + "  - {}\n")
	fmt.Println("a mistake:", <-changed != nil)
	fmt.Println("POST:", watcher.Current().Decide(post).Allowed)
	// Output:
	// POST: false
	// a mistake: true
	// POST: false
	// a mistake: false
	// POST: true
}

// This example compiles a parsed policy. For an object p from Istio's client-go,
// use p.Namespace, p.Name, p.Annotations and &p.Spec. A cluster also has the
// policies of other waypoints, so always set Waypoint.
func ExampleOptions_Compile() {
	options := policyfile.Options{For: "Service/shop/cart", Waypoint: "shop/waypoint"}
	chain, err := options.Compile([]istio.Policy{{
		Namespace: "shop",
		Name:      "read",
		Spec: &security.AuthorizationPolicy{Rules: []*security.Rule{
			{To: []*security.Rule_To{{Operation: &security.Operation{Methods: []string{"GET"}}}}},
		}},
	}})
	if errors.Is(err, policyfile.ErrNoPolicy) {
		fmt.Println("the Service is unprotected")
		return
	}
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Print(chain.Explain(&authz.Request{HTTP: true, Method: "POST", Path: "/cart"}))
	// Output:
	// DENY: the only ALLOW rule does not match
	// 1. ALLOW policies: no rule matches, so the request is denied
	//    - shop/read, rules[0] does not match
	//        method is "POST", expected "GET"
}
