// Package gatewayapi runs the mesh profiles of the official Gateway API
// conformance suite through a waypoint in the lab. It uses the same steps and
// features as Istio's run for ambient mode.
//
//	sudo make conformance
//
// To test only one proxy, run this command in the package directory:
//
//	go test -tags lab -count=1 -v -proxy gowaypoint
//
// The suite's pods run Istio's echo server.
// Their connections are redirected through the waypoint, as they would be by
// ztunnel. With -proxy envoy, the waypoint consists of Istio's agent and a
// stock Envoy; see package stock. Each run writes the suite's report, and
// package summary generates reports/gateway-api.md from the
// two reports.
//
// The package is a separate module because of the suite's dependencies. It uses
// the same dependency versions as the e2e module, except for the Gateway API.
package gatewayapi
