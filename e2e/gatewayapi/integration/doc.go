// Package integration runs Istio's integration tests for ambient mode,
// unchanged, against a gowaypoint or Envoy waypoint in the lab.
//
//	sudo go test -tags lab -count=1 -v ./integration -args -which 'TestTrafficSplit|TestServerRouting'
//
// The tests are compiled from Istio's module and configured to use the existing
// Istio installation. Their applications are Istio's echo servers, and their
// ingress gateway, east-west gateways and sidecars are Envoy. All tests run except those that excluded_tests.go
// lists with a reason. Package table writes the outcomes to
// reports/istio.md.
package integration
