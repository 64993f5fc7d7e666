// Package differential evaluates the same policies and requests with authz and
// with a real Envoy. It compares their decisions and the policies that they
// name as the cause.
//
// Each test case is a pair: a policy set (the RBAC filters of one chain, in
// order) and a request on a connection. Generators derive the pairs from a seed
// and aim the requests at the boundaries of the constants in the policies. The
// subpackages are:
//
//   - pair: policy sets, requests and connections, including a request's wire
//     format and the attributes that a filter sees
//   - gen: generators for AuthorizationPolicy objects, RBAC protobufs and
//     requests
//   - oracle: a simple interpreter of the RBAC protobufs with Envoy's
//     semantics, and a switch for each deliberate difference of authz
//   - shrink: minimizes a failing pair
//   - reference: drives the real Envoy
//
// All but the last are free of I/O and are tested without Envoy.
//
// # Accepted differences
//
// authz is safer than Envoy in a few documented cases
// ([oracle.EnvoyDeviationDescriptions]). A disagreement is accepted only if the
// oracle without exceptions matches Envoy exactly and the oracle with all
// exceptions matches authz exactly, including policy names and shadow results.
// An exception therefore cannot hide another difference, and each use of one is
// counted. Any other disagreement fails the test, is minimized, and is printed
// as a fixture for authz/rbac.
//
// A request that Envoy rejects as malformed (status 400) does not count as a
// pair and is tallied separately. For every pair, the test also checks that
// both sides saw the same request: Envoy echoes the path, authority, method,
// scheme and remote address that its filters saw.
package differential
