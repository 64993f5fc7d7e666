// Package recheck decides what happens to in-flight requests and open
// connections after a configuration push.
//
// A filter sees a request exactly once, so a recheck never runs a filter, calls
// a service, matches a route or changes a counter. A denial is counted only when
// it ends something. A recheck compares the [Plan] of the filter chain that
// admitted the request with those of the new chain:
//
//   - An RBAC policy is a pure function, so it is evaluated again, on the
//     attributes that the request had at the policy's position in the chain. If
//     it denies the request, the result is [Deny].
//   - If any other filter that can reject a request was added or changed, its
//     decision is unknown, and the result is [Drain]. As in Envoy, a new
//     version of an existing plugin does not count as a change.
//   - In all other cases the result is [Keep].
//
// [Measure] also records what new dry-run policies would do to such a request.
//
// # Snapshots
//
// A request saves its headers, metadata and filter state in [Snapshots] after
// each filter that can reject or change it. An idle tunnel is rechecked when
// its next request arrives, unless its Service has left.
package recheck
