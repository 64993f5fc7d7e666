// Package metrics holds the proxy's metrics and exposes them to Prometheus.
//
// There are three kinds of metrics, each with an implementation that suits how
// often it is updated:
//   - [Mesh] holds Istio's standard metrics, such as istio_requests_total, with
//     the same labels as an Envoy waypoint, and the metrics that an EnvoyFilter
//     defines. They are updated on every request, so a series is found with one
//     lookup of a comparable key and updated with atomic additions. This needs
//     no allocation and no exclusive lock.
//   - [Stats] holds counters and gauges with Envoy's names, such as
//     cluster_manager.cds.update_success and server.state, for the readiness
//     probe, istioctl and dashboards. They are exposed as "name: value" lines,
//     as JSON, and as envoy_* metrics for Prometheus.
//   - Prometheus client_golang collectors provide everything else: the agent's
//     metrics, the process and Go runtime metrics, and any metrics that other
//     packages register.
//
// A [Registry] holds and serves all three kinds. [Registry.ProxyHandler] serves
// port 15090. [Registry.MergedHandler] serves port 15020, where the agent's
// metrics (prefix istio_agent_) are followed by the proxy's.
//
// The package adds two metrics about itself: waypoint_telemetry_series is the
// number of label sets, and waypoint_telemetry_series_overflow_total counts the
// requests whose labels exceeded the limit.
//
// Idle series expire, and the number of series is limited so that a peer cannot
// exhaust the proxy's memory by inventing label values. Requests beyond the
// limit are counted in a single overflow series whose labels are "unknown".
package metrics
