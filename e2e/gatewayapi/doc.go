// Package gatewayapi runs the official conformance suite of the Gateway API, its mesh profiles, through a waypoint in the lab: the way Istio runs it for
// ambient mode, with the same features.
//
//	sudo make conformance      or, for one proxy, in this folder:      go test -tags lab -count=1 -v -proxy gowaypoint
//
// The suite's pods run Istio's echo server and the suite's own; what they open goes through the waypoint as with a ztunnel. -proxy envoy has Istio's own
// agent and a stock Envoy run the waypoint, see package stock. Each run writes the suite's report; package summary makes docs/reference/gateway-api-conformance.md of both.
//
// It is a module of its own for the suite's dependencies, in the versions of e2e.
package gatewayapi
