// Command waypoint is a waypoint proxy for Istio ambient mode, with tools to
// deploy and observe it and to work with authorization policies.
//
//	waypoint proxy waypoint ...  run as a waypoint pod's istio-proxy container, with pilot-agent's arguments
//	waypoint request GET /...    send a request to a local waypoint's admin port, as pilot-agent does
//	waypoint wait                wait until the local waypoint is ready
//	waypoint tap                 stream completed requests with their decisions and failure reasons
//	waypoint top                 show live traffic by route and by policy
//	waypoint dashboard           serve the admin UI for all replicas of a waypoint
//	waypoint preflight           report the effects of replacing an Envoy waypoint
//	waypoint conformance         verify that a live waypoint enforces its policies
//	waypoint apply               deploy a waypoint for one service account (see also status, canary and delete)
//	waypoint version             print the version
//	waypoint demo                run a control plane, a waypoint, a client and a backend locally (see README.md)
//	waypoint authz ...           evaluate AuthorizationPolicies from files (see docs/guides/check-policies.md)
//
// The binary behaves the same when it is invoked as pilot-agent, the name that
// Istio's pod template expects in the image. The commands are implemented in
// internal/cli, which package extend/program calls.
package main

import "github.com/gowaypoint/gowaypoint/extend/program"

func main() { program.Main() }
