// Package telemetry defines the data that the proxy reports about a completed
// HTTP request or TCP connection.
//
// The code that proxies the request or connection fills in a [Record] and
// passes it, unchanged, to the metrics, the access log and the tracer. All
// three read the same fields, so they cannot disagree about a request:
//
//	exchange ──► Record ──┬──► telemetry/metrics    istio_requests_total{…}
//	                      ├──► telemetry/accesslog  one line, in a format configured over xDS
//	                      └──► telemetry/tracing    one SERVER span
//
// Package telemetry/format compiles Envoy's format strings (%REQ(:PATH)%,
// %RESPONSE_FLAGS%, …) into operators that read a Record. Access logs, span
// tags and header values all use it.
//
// This package and its subpackages guarantee the following:
//   - They do not import the proxy. From the rest of the project, they use only
//     authz/x/xdsmatch, internal/shared/redact and internal/shared/istioname.
//   - The hot paths of metrics and text formats do not allocate in steady
//     state.
//   - No exporter, log sink or collector ever blocks a request. Queues are
//     bounded, and dropped items are counted.
package telemetry
