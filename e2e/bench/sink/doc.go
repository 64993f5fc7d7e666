// Package sink receives, counts and discards a proxy's telemetry: access log
// [LineCounter] and tracing [SpanCounter]. The counts reveal a proxy that
// appears cheap only because it drops telemetry.
package sink
