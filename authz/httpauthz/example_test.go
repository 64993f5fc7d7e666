package httpauthz_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"testing/fstest"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/httpauthz"
	"github.com/gowaypoint/gowaypoint/authz/policyfile"
)

var policyFiles = fstest.MapFS{"policies/cart.yaml": {Data: []byte(`
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: read, namespace: shop}
spec:
  rules:
  - to: [{operation: {methods: [GET], paths: ["/cart/*"]}}]
`)}}

// This example shows a server that serves only the requests that the policies
// allow.
func ExampleMiddleware() {
	policies, err := policyfile.Options{FS: policyFiles}.Load("policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	mux := http.NewServeMux()
	mux.HandleFunc("/cart/", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "two apples") })
	handler := httpauthz.Middleware(mux, policies) // pass this to http.ListenAndServeTLS

	for _, method := range []string{"GET", "POST"} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(method, "/cart/1", nil))
		fmt.Println(method, w.Code, w.Body)
	}
	// Output:
	// GET 200 two apples
	// POST 403 RBAC: access denied
}

// This example logs the reason for a denial.
func ExampleOptions_Middleware() {
	policies, err := policyfile.Options{FS: policyFiles}.Load("policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	log := slog.New(slog.NewTextHandler(os.Stdout,
		&slog.HandlerOptions{ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == "reason" {
				return a
			}
			return slog.Attr{}
		}}))
	handler := httpauthz.Options{Log: log}.Middleware(http.NotFoundHandler(), policies)
	handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/cart/1", nil))
	// Output:
	// reason="no ALLOW policy matched: closest rule is shop/read rules[0]: method is \"POST\", expected \"GET\""
}

// This example converts a request without using the middleware, in order to
// explain the decision.
func ExampleOptions_Request() {
	policies, err := policyfile.Options{FS: policyFiles}.Load("policies")
	if err != nil {
		fmt.Println(err)
		return
	}
	request, err := httpauthz.Options{}.Request(httptest.NewRequest("GET", "/cart/../admin", nil))
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Print(policies.Explain(request))
	// Output:
	// DENY: the only ALLOW rule does not match
	// 1. ALLOW policies: no rule matches, so the request is denied
	//    - shop/read, rules[0] (policies/cart.yaml:7) does not match
	//        path is "/admin", expected "/cart/*"
}

// This example verifies a token, and reads its claims in the handler.
func ExampleMiddleware_token() {
	// A real rule has a jwksUri or a public key instead of this shared secret.
	policies, err := policyfile.Parse(`
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: login, namespace: shop}
spec:
  jwtRules:
  - issuer: login
    jwks: '{"keys": [{"kty": "oct", "k": "YSBzZWNyZXQgdGhhdCBvbmx5IHRoaXMgZXhhbXBsZSBoYXM"}]}'
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: users, namespace: shop}
spec:
  rules:
  - from: [{source: {requestPrincipals: ["login/*"]}}]
`)
	if err != nil {
		fmt.Println(err)
		return
	}
	greet := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "hello,", authz.CallerFromContext(r.Context()).Claims["sub"])
	})
	handler := httpauthz.Middleware(greet, policies)

	const claims = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJsb2dpbiIsInN1YiI6ImFubiJ9"
	for _, signature := range []string{"itvE3Mn0rtMo3Fx15yzeYCkSbowWtKohLdx0rMtpH6E", "Zm9yZ2Vk"} {
		w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Authorization", "Bearer "+claims+"."+signature)
		handler.ServeHTTP(w, r)
		fmt.Print(w.Code, " ", w.Body)
	}
	// Output:
	// 200 hello, ann
	// 401 Jwt verification fails
}
