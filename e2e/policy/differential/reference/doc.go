// Package reference runs a real Envoy as the reference implementation of the
// differential test.
//
// For HTTP, a single Envoy has a listener for each of pair.EnvoyListeners. All
// of them share one route configuration, which is read from a file.
// [Envoy.LoadPolicySets] replaces that file with one that has a route for each
// policy set. A request header selects the route, and the route's per-filter
// configuration supplies the RBAC rules. Headers added to the local replies
// report the filters' decisions and the attributes that they saw.
//
// For TCP, [RunTCPSessions] starts a separate Envoy with one filter chain for
// each set.
package reference
