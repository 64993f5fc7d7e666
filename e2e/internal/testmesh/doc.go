// Package testmesh provides the environment of a proxy under test:
// certificates, and one configuration in a form for each proxy.
//
// testdata/waypoint.json is the configuration that a real istiod sends to a
// waypoint with one HTTP service (helloworld, port 8080, one HBONE pod). It has
// placeholders for the addresses and the policy, which
// [Config.GenerateXDSResources] fills in. The variants for other port protocols
// ([PortProtocol]) and for access logs and tracing ([TelemetryOptions]) were
// captured from the same istiod.
//
// The two proxies receive the configuration differently:
//
//   - gowaypoint receives the unmodified resources over delta ADS from a
//     [ControlPlane], together with the workloads of the client and the pod.
//   - A stock Envoy does not support all of the resources, so [EnvoyBootstrap]
//     converts them to a static bootstrap. It omits Istio's own filters
//     (istio.stats and peer metadata), replaces Istio's filter state factory
//     istio.hashable_string with envoy.string, uses static secrets instead of
//     SDS, and inlines the endpoints in their clusters.
//
// Envoy therefore does less work than in a real waypoint (no per-peer metrics
// and no peer lookup), and comparisons are biased in its favor.
package testmesh
