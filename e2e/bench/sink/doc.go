// Package sink receives, counts and discards a proxy's telemetry: access log
// [Lines] and tracing [Spans]. The counts reveal a proxy that appears cheap
// only because it drops telemetry.
package sink
