// Package integration runs Istio's own integration tests for ambient mode, unchanged, against our waypoint or Envoy's in the lab.
//
//	sudo go test -tags lab -count=1 -v ./integration -args -which 'TestTrafficSplit|TestServerRouting'
//
// The tests are compiled from Istio's module, and told that Istio is installed. Their applications are Istio's echo servers, their ingress gateway is Envoy.
// All are run but those that leftout.go has, with the reasons. Package table writes what came of them into docs/reference/istio-conformance.md.
package integration
