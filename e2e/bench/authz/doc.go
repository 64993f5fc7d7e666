// Package authzbench compares the policy library with other policy engines: a
// real Envoy, which it queries over plain HTTP, and the Go libraries of Cedar
// and Open Policy Agent. It is a separate module, so that no other module
// inherits their dependencies.
//
// All engines get the same rules and the same requests ([GenerateRules],
// [RequestsWithExpectedDecisions]), and they must agree on the decisions before
// they are measured. The command cmd/bench-authz runs the measurements and
// writes the report. Run it with "make bench-authz".
//
// The result for a library is the CPU time of one decision, measured with go
// test -bench and getrusage. It includes garbage collection and the conversion
// of each request from plain strings to the library's own representation.
//
// The result for Envoy is the CPU time of the process per request (user and
// system, from /proc). It is measured in a closed loop over keep-alive HTTP/1.1
// connections, with a direct response. Because this includes all of Envoy's
// request processing, the report also shows Envoy without RBAC. The difference
// is the cost of the policies.
package authzbench
