// Package authz decides whether a request is allowed, and explains the
// decision. It reproduces the decisions that Envoy makes under the policies
// that istiod sends, but needs neither Envoy nor istiod.
//
// The package does no I/O, uses no proxy types and does not read the clock. A
// front end builds [Policy] values, which are trees of [Clause] values. Package
// authz/rbac builds them from Envoy's RBAC protobufs, and package authz/istio
// generates those protobufs from AuthorizationPolicy objects. [Compile] turns
// the policies into an immutable [PolicySet], and [PolicySet.Decide] returns
// the decision for a request.
//
//	set, err := authz.Compile(authz.Allow, []authz.Policy{{
//		Name:        "ns[shop]-policy[read-only]-rule[0]",
//		Permissions: []authz.Clause{&authz.Header{Name: ":method", Pattern: authz.ExactMatchRBAC("GET")}},
//		Principals:  []authz.Clause{authz.Always{}},
//	}})
//	d := set.Decide(&authz.Request{HTTP: true, Method: "GET", Path: "/"})
//	// d.Allowed is the result. d.Policy and d.Source identify the matching policy.
//	// d.Details is the string that Envoy logs for a denial.
//
// [PolicySet.Explain] returns the same decision together with its reasons. For
// each policy it lists the clauses that prevented a match, with the expected
// and the actual values, and it identifies the policy that was closest to
// matching. [PolicySet.ExplainTop] does the same for only the most relevant
// policies. An [Explanation] can be printed or marshaled to JSON. It quotes the
// request, so treat it as confidential. [PolicySet.Why] is meant for log lines:
// it explains only the most relevant policy, at a cost that the caller limits.
//
// A [Chain] holds the authorization stages that a request passes through in a
// waypoint: CUSTOM, AUDIT, DENY and ALLOW. Its result, a [Verdict], contains
// the decision, the CUSTOM and AUDIT matches, and the results of dry-run
// policies. The examples show each of these.
//
// # Use in a Go program
//
// Server integration is in separate packages, so that this package depends on
// neither HTTP nor gRPC:
//
//   - authz/policyfile builds a Chain from a directory of AuthorizationPolicy
//     objects, and reloads it when the files change.
//   - authz/httpauthz enforces a Chain in a net/http server, and
//     authz/grpcauthz does so in a gRPC server.
//   - authz/authztest runs a table of policy test cases under go test.
//
// # Guarantees
//
// Stability: this package and its subpackages, except authz/x, follow semantic
// versioning from v1 on. That includes the JSON form of explanations. Fields
// and clause types may be added, so use field names in struct literals, and
// handle an unknown [Clause] in type switches. Human-readable output (String
// methods and the wording of reasons and errors) may change. Packages under
// authz/x may change in any release.
//
// Decisions: for the same rules and attributes, the decision is the same as
// Envoy's, apart from the deliberate differences listed below. A change to a
// decision is either a bug fix or a breaking change, and appears in the release
// notes in both cases.
//
// Concurrency and lifetime: a PolicySet, a Chain and all returned values are
// safe for concurrent use. A set copies the policies that it is compiled from.
// Decide only reads the Request and retains no part of it, so the request's
// strings may be overwritten after Decide returns. An Explanation holds copies.
// Decide calls the Request's interfaces on the calling goroutine, possibly
// several times for the same name.
//
// Cost: Decide does not allocate, except in the Request's own methods and to
// create buffers for multi-valued attributes, which are then reused. A decision
// takes less than 50 ns for one policy that tests the method, and less than a
// microsecond for 100,000 policies if their conditions can be indexed. See the
// benchmarks.
//
// # Pitfalls
//
//   - A nil *PolicySet enforces nothing and allows every request. An empty
//     Allow set denies every request. The zero Decision and the zero Verdict
//     deny.
//   - A Verdict with Custom set is not final. The extension provider must also
//     allow the request.
//   - Request.HTTP is false in the zero Request. Such a Request describes a TCP
//     connection, which has no method, path or headers.
//   - Request.Path is normalized as Istio's listeners do by default. If your
//     mesh uses a different pathNormalization, normalize the path yourself with
//     authz/pathnorm and set Request.PathNormalized.
//   - Request.Authority includes the port that the client sent. A policy for
//     shop.example.com does not match shop.example.com:8080.
//   - An address that is not set is treated as unknown, which leads to a
//     denial. It does not mean "no address".
//   - The policies of an Allow set are alternatives. To restrict requests that
//     one of them allows, use a Deny set.
//
// # Policy order
//
// Policies are evaluated in the byte order of their names, and the first match
// is reported. For example, rule[10] precedes rule[2], and ns[foo-bar] precedes
// ns[foo]. Envoy does the same, regardless of the order in the configuration:
// its engine stores the policies in a std::map keyed by name and stops at the
// first match. See policies_ and checkPolicyMatch in engine_impl.h and
// engine_impl.cc under source/extensions/filters/common/rbac; a real Envoy
// 1.40.0 reported the same policies. Use [CompileOrdered] for Envoy's matcher
// trees, in which the order is explicit.
//
// # Ambiguous attributes
//
// Some attributes have no single value, such as a header that was sent on two
// lines or an address that the proxy does not know. A clause on such an
// attribute can match in two ways. It matches certainly if every value matches.
// It matches possibly if any value matches, or if the comma-joined values do.
//
// A policy that allows must match certainly. A policy that denies or logs only
// needs to match possibly. Negation swaps the two modes. As a result, an allow
// never depends on the more favorable of two header lines, and a client cannot
// evade a deny by adding a second line, however deeply negations are nested. If
// an attribute has a single value, both modes agree and the decision is the
// same as Envoy's.
//
// # Indexing of large sets
//
// The linear evaluator (clause_evaluation.go) evaluates one policy after
// another and directly follows the semantics. It is also the fastest for a few
// policies. With six or more policies, an index selects the policies to
// evaluate:
//
//   - Keys. From each policy, the indexer extracts conditions that are
//     necessary for a match and that can be looked up, such as "the path is /a
//     or /b", "the path starts with /api/" or "the namespace in the peer's
//     identity is shop". Each condition is a list of keys, at least one of
//     which a matching request must have. Negated clauses and substring matches
//     yield no keys.
//   - Nodes. A node partitions policies by their keys. Each policy is filed
//     under the condition whose most frequent key is rarest among the node's
//     policies: by path if they all share a principal, and by principal if they
//     share a path. If many policies share a key, they are partitioned again by
//     their other conditions. A policy without a condition is evaluated for
//     every request.
//   - Tables. Exact values are stored in maps. Prefixes and suffixes are stored
//     in sorted lists in which each string links to the longest other string
//     that is a prefix of it, so that one binary search finds all prefixes of a
//     value. Address ranges are stored the same way. The peer's identity is
//     split into namespace and service account once per request.
//   - Search. The search tracks the position of the first matching policy found
//     so far, and stops scanning each candidate list at that position. It does
//     not merge, sort or allocate. The same few lookups establish that no
//     policy matches.
//   - Step limit. Once a search has taken twice as many steps as the index has
//     members, all members are evaluated in order instead. A header with a
//     hundred lines that all lead to the same policies therefore costs at most
//     a few times as much as it would without an index.
//
// Keys only select candidates. The linear evaluator always evaluates each
// candidate in full, so the only possible index error is an omitted candidate.
// To prevent that, the index looks up every value that can satisfy a clause.
// For a policy that only needs to match possibly, that means each line of a
// header and the joined lines, and all ranges if an address is unknown. The
// randomized tests and FuzzIndexedIsPlain compare the index with the linear
// evaluator.
//
// An Or with ten or more alternatives gets a separate index of the same design.
// Six and ten are the sizes at which lookups become cheaper than linear
// evaluation (BenchmarkCrossover measures two to six policies and four to
// twelve alternatives, depending on the clause type). An index adds 25 to 80
// bytes to the 250 to 800 bytes of a policy (BenchmarkMemory). It has at most
// twice as many entries as there are clauses, however the policies share keys.
//
// # Differences from Envoy
//
//   - Envoy 1.40 matches the lines of a repeated header individually and
//     accepts any match, even for an allow. Here an allow requires all lines to
//     match. A deny also tests the comma-joined value, which Envoy used before
//     the fix for CVE-2026-26308. For the headers that Envoy coalesces into one
//     line (see [OneLine]), Envoy tests only the joined value. Here an allow
//     requires both the joined value and each line to match, and a deny also
//     matches on any single line.
//   - Envoy treats a peer without an IP address as outside every range, so a
//     deny by address does not stop it. Here an unknown address matches no
//     allow and matches every deny.
//   - In Envoy, an IPv4-mapped IPv6 address (::ffff:10.0.0.1), which
//     x-forwarded-for may contain, is only in IPv6 ranges. Here it also
//     possibly matches the ranges of the IPv4 address, so that a deny of
//     10.0.0.0/8 applies to it. An allow behaves as in Envoy.
//   - Envoy takes the remote address from x-forwarded-for if it is configured
//     to read that header. Here a deny by remote address also tests the peer
//     that sent the header ([Request].AlsoRemoteIP).
//   - In a deny, a case-sensitive pattern for the host (:authority) is matched
//     case-insensitively, because host names are case-insensitive. istiod sent
//     such patterns for request.headers[:authority] before 1.30.8 and 1.31.4.
//     An allow uses the pattern as written.
//   - Envoy treats a TLS client without a certificate as authenticated with an
//     empty name. Here such a client is unauthenticated, and its [Request] has
//     no Peer.
package authz
