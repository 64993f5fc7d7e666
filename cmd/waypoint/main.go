// Command waypoint is an Istio ambient waypoint.
//
//	waypoint proxy waypoint …   run as the container istio-proxy of a waypoint pod, with the arguments of pilot-agent
//	waypoint request GET /…     ask a port of a running waypoint, as pilot-agent does
//	waypoint wait               wait until the waypoint next to us is ready
//	waypoint tap                requests of a waypoint as they end, with verdict and reason
//	waypoint top                what a waypoint does, live, by route and by policy
//	waypoint dashboard          the admin UI for all replicas of a waypoint
//	waypoint preflight          what would change if this took the place of an Envoy waypoint
//	waypoint conformance        whether a live waypoint enforces the policies that are configured
//	waypoint apply              a waypoint for one service account; also status, canary and delete
//	waypoint version            what this is
//	waypoint demo               everything on one machine: control plane, client, destination (see README)
//	waypoint authz …            what AuthorizationPolicy does with a request, from files (see docs/guides/check-policies.md)
//
// It behaves the same under the name pilot-agent, which the pod's template expects in the image. Package extend/program has the commands.
package main

import "github.com/gowaypoint/gowaypoint/extend/program"

func main() { program.Main() }
