package authz_test

import (
	"encoding/json"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
)

func Example() {
	const manifests = `
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-admin, namespace: shop}
spec:
  action: DENY
  rules: [{to: [{operation: {paths: [/admin]}}]}]
`
	chain, err := policyfile.Parse(manifests)
	if err != nil {
		log.Fatal(err)
	}
	r := &authz.Request{HTTP: true, Method: "GET", Path: "/admin"}
	fmt.Println(chain.Decide(r).Allowed)
	// Output: false
}

func ExampleCompile() {
	set, err := authz.Compile(authz.Allow, []authz.Policy{{
		Name: "ns[shop]-policy[read-only]-rule[0]",
		Permissions: []authz.Clause{authz.And{
			authz.Or{
				&authz.Header{Name: ":method", Pattern: authz.Exact("GET")},
				&authz.Header{Name: ":method", Pattern: authz.Exact("HEAD")},
			},
			&authz.Path{Pattern: authz.Prefix("/products/")},
		}},
		Principals: []authz.Clause{&authz.FilterStateIs{
			Key:     authz.PeerPrincipal,
			Pattern: authz.Exact("spiffe://cluster.local/ns/shop/sa/web"),
		}},
	}})
	if err != nil {
		fmt.Println(err)
		return
	}
	r := &authz.Request{
		HTTP:        true,
		Method:      "GET",
		Path:        "/products/7?full=1",
		FilterState: fakeClientIdentityState("spiffe://cluster.local/ns/shop/sa/web"),
	}
	d := set.Decide(r)
	fmt.Println(d.Allowed, d.Source.Namespace, d.Source.Name, d.Source.Rule)

	r.Method = "DELETE"
	r.Path = "/orders/7"
	fmt.Println(set.Decide(r).Details)
	fmt.Print(set.Explain(r))
	// Output:
	// true shop read-only 0
	// rbac_access_denied_matched_policy[none]
	// ALLOW policies: no rule matches, so the request is denied
	//    - shop/read-only, rules[0] does not match
	//        method is "DELETE", expected "GET" or "HEAD"
	//        path is "/orders/7", expected "/products/*"
}

// This example shows a server that enforces a directory of AuthorizationPolicy
// objects and reloads them when the files change. Packages policyfile,
// httpauthz, grpcauthz and authztest have more examples.
func Example_server() {
	dir, err := os.MkdirTemp("", "policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := os.WriteFile(filepath.Join(dir, "read.yaml"), []byte(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec: {rules: [{to: [{operation: {methods: [GET]}}]}]}
`), 0o600); err != nil {
		fmt.Println(err)
		return
	}
	policies, err := policyfile.Watch(dir)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer policies.Close()
	cart := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "two apples") })
	server := httptest.NewServer(httpauthz.Options{Log: slog.New(slog.DiscardHandler)}.Middleware(cart, policies))
	defer server.Close()
	for _, send := range []func() (*http.Response, error){
		func() (*http.Response, error) { return http.Get(server.URL + "/cart") },
		func() (*http.Response, error) { return http.Post(server.URL+"/cart", "text/plain", nil) },
	} {
		response, err := send()
		if err != nil {
			fmt.Println(err)
			return
		}
		fmt.Println(response.Status)
		_ = response.Body.Close()
	}
	// Output:
	// 200 OK
	// 403 Forbidden
}

// namedPolicy returns a policy with one permission and one principal, named in
// istiod's format.
func namedPolicy(name string, permission, principal authz.Clause) authz.Policy {
	return authz.Policy{
		Name:        "ns[shop]-policy[" + name + "]-rule[0]",
		Permissions: []authz.Clause{permission},
		Principals:  []authz.Clause{principal},
	}
}

func compileSet(action authz.Action, policies ...authz.Policy) *authz.PolicySet {
	set, err := authz.Compile(action, policies)
	if err != nil {
		panic(err)
	}
	return set
}

// This example shows the stages of a waypoint. CUSTOM delegates the requests
// that match its shadow rules to an external authorizer. AUDIT marks requests
// for logging, and DENY and ALLOW make the decision. A dry-run policy reports
// the decision that it would have made.
func ExampleChain() {
	anyone := authz.Always{}
	web := &authz.FilterStateIs{Key: authz.PeerPrincipal, Pattern: authz.Exact("spiffe://cluster.local/ns/shop/sa/web")}
	under := func(prefix string) authz.Clause { return &authz.Path{Pattern: authz.Prefix(prefix)} }
	chain := authz.Chain{
		{Shadow: compileSet(authz.Deny, namedPolicy("login", under("/account"), anyone)), Provider: "oauth2-proxy"},
		{Enforced: compileSet(authz.Log, namedPolicy("trail", under("/account"), anyone))},
		{Enforced: compileSet(authz.Deny, namedPolicy("no-admin", under("/admin"), anyone))},
		{
			Enforced: compileSet(authz.Allow, namedPolicy("from-web", anyone, web)),
			// Annotated with istio.io/dry-run.
			Shadow: compileSet(authz.Allow, namedPolicy("products-only", under("/products"), web)),
		},
	}
	r := &authz.Request{
		HTTP:        true,
		Method:      "GET",
		FilterState: fakeClientIdentityState("spiffe://cluster.local/ns/shop/sa/web"),
	}
	for _, r.Path = range []string{"/admin/users", "/account/7"} {
		v := chain.Decide(r)
		fmt.Println(r.Path, "allowed:", v.Allowed, "by", v.Policy)
		if v.Custom != nil {
			fmt.Println("  if the provider agrees:", v.IfProviderAllows().Decision)
		}
		if v.Audit != nil {
			fmt.Println("  to be logged:", v.Audit.Source.Name)
		}
		if v.DryRunAllow != nil {
			fmt.Println("  with the dry run:", v.DryRunAllow.Allowed)
		}
	}
	// Output:
	// /admin/users allowed: false by ns[shop]-policy[no-admin]-rule[0]
	// /account/7 allowed: false by ns[shop]-policy[login]-rule[0]
	//   if the provider agrees: allowed by ns[shop]-policy[from-web]-rule[0]
	//   to be logged: trail
	//   with the dry run: false
}

// This example prints an explanation, which shows the decision and why each
// policy did not match.
func ExampleChain_Explain() {
	chain := authz.Chain{
		{
			Enforced: compileSet(authz.Deny,
				namedPolicy("no-admin", &authz.Path{Pattern: authz.Prefix("/admin")}, authz.Always{})),
		},
		{
			Enforced: compileSet(authz.Allow,
				namedPolicy("read", &authz.Header{Name: ":method", Pattern: authz.Exact("GET")}, authz.Always{})),
		},
	}
	fmt.Println(chain.Explain(&authz.Request{HTTP: true, Method: "POST", Path: "/cart"}))
	// Output:
	// DENY: the only ALLOW rule does not match
	// 1. DENY policies: no rule matches, so the request is passed to the next step
	//    - shop/no-admin, rules[0] does not match
	//        path is "/cart", expected "/admin*"
	// 2. ALLOW policies: no rule matches, so the request is denied
	//    - shop/read, rules[0] does not match
	//        method is "POST", expected "GET"
}

// This example explains only the most relevant policy of a large set, which is
// the deciding policy or the one closest to matching.
func ExamplePolicySet_ExplainTop() {
	var policies []authz.Policy
	for i := range 10_000 {
		policies = append(policies, namedPolicy(fmt.Sprintf("team%04d", i),
			authz.And{
				&authz.Header{Name: ":method", Pattern: authz.Exact("GET")},
				&authz.Path{Pattern: authz.Prefix(fmt.Sprintf("/team%04d/", i))},
			},
			&authz.FilterStateIs{
				Key:     authz.PeerPrincipal,
				Pattern: authz.Exact(fmt.Sprintf("spiffe://cluster.local/ns/team%04d/sa/web", i)),
			},
		))
	}
	set := compileSet(authz.Allow, policies...)
	fmt.Print(set.ExplainTop(&authz.Request{
		HTTP:        true,
		Method:      "POST",
		Path:        "/team0042/x",
		FilterState: fakeClientIdentityState("spiffe://cluster.local/ns/team0042/sa/web"),
	}, 1))
	// Output:
	// ALLOW policies: no rule matches, so the request is denied
	//    - shop/team0042, rules[0] does not match (closest rule)
	//        method is "POST", expected "GET"
	//    … and 9999 more
}

// This example encodes an explanation as JSON for use by other programs.
func ExampleExplanation() {
	set := compileSet(authz.Deny, namedPolicy("no-admin", &authz.Path{Pattern: authz.Prefix("/admin")}, authz.Always{}))
	out := json.NewEncoder(os.Stdout)
	out.SetIndent("", "  ")
	if err := out.Encode(set.Explain(&authz.Request{HTTP: true, Method: "GET", Path: "/admin?x"})); err != nil {
		fmt.Println(err)
	}
	// Output:
	// {
	//   "decision": {
	//     "allowed": false,
	//     "action": "DENY",
	//     "policy": "ns[shop]-policy[no-admin]-rule[0]",
	//     "source": {
	//       "namespace": "shop",
	//       "name": "no-admin",
	//       "rule": 0
	//     },
	//     "details": "rbac_access_denied_matched_policy[ns[shop]-policy[no-admin]-rule[0]]"
	//   },
	//   "policies": [
	//     {
	//       "policy": "ns[shop]-policy[no-admin]-rule[0]",
	//       "source": {
	//         "namespace": "shop",
	//         "name": "no-admin",
	//         "rule": 0
	//       },
	//       "action": "DENY",
	//       "matched": true,
	//       "reasons": [
	//         {
	//           "attribute": "path",
	//           "wanted": "prefix \"/admin\"",
	//           "got": "\"/admin\""
	//         }
	//       ]
	//     }
	//   ],
	//   "nearest": -1,
	//   "values": [
	//     {
	//       "attribute": "path",
	//       "value": "\"/admin\""
	//     }
	//   ]
	// }
}
