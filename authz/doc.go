// Package authz decides whether a request is allowed by Istio's authorization
// policies, and explains the decision. It needs neither Envoy nor istiod, does
// no I/O and does not read the clock.
//
// Most programs start from AuthorizationPolicy manifests:
//
//   - Package authz/policyfile turns them into a [Chain], and reloads it when
//     the files change.
//   - Package authz/httpauthz enforces a Chain in a net/http server, and
//     authz/grpcauthz does so in a gRPC server.
//   - Package authz/authztest runs a table of policy test cases under go test.
//
// To decide a request yourself, pass a [Request] to [Chain.Decide]:
//
//	chain, err := policyfile.Parse(manifests)
//	if err != nil {
//		log.Fatal(err)
//	}
//	r := &authz.Request{HTTP: true, Method: "GET", Path: "/admin"}
//	fmt.Println(chain.Decide(r).Allowed)
//
// [Chain.Explain] returns the same decision with its reasons. To build policies
// without manifests, pass trees of [Clause] values to [Compile], or translate
// Envoy's RBAC configuration with package authz/rbac. The examples show each of
// these.
//
// # Pitfalls
//
//   - A Request whose HTTP field is false describes a TCP connection, which has
//     no method, path or headers. As in Istio, a DENY on a path denies it.
//   - A nil *PolicySet allows every request. An empty Allow set, the zero
//     Decision and the zero Verdict deny.
//   - A Verdict with Custom set is not final. The extension provider must also
//     allow the request.
//   - Request.Authority includes the port that the client sent. A policy for
//     shop.example.com does not match shop.example.com:8080.
//
// # Guarantees
//
// What the manual and the examples show keeps working; see
// docs/reference/compatibility.md. The wording of explanations can change. Fields
// and clause types may be added, so use field names in struct literals, and handle
// an unknown [Clause] in type switches.
//
// Once configured, a [PolicySet], a [Chain] and all returned values are safe
// for concurrent use. Decide retains no part of the Request, and calls its
// interfaces on the calling goroutine. It allocates only reusable buffers for
// multi-valued attributes, and once for the rules of a TCP connection. It also
// allocates for an ambiguous path, for RequestAuthentications, and for a short
// identity such as "shop/web" if the trust domain is not cluster.local.
//
// Decisions equal Envoy's, except where Envoy would let an ambiguous request
// pass. [Clause] lists these differences.
package authz
