// Package collectors tests the export of traces and access logs end to end. A
// real istiod configures the tracing and log providers. The waypoint exports to
// the same receivers as in a cluster: the OTLP and Zipkin receivers of the
// OpenTelemetry collector, and an Envoy access log service.
//
// The client and the backend are instrumented with the OpenTelemetry and Zipkin
// libraries, so the tests can verify that their spans and the waypoint's span
// form one trace.
package collectors
