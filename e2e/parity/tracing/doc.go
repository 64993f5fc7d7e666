// Package tracing compares tracing: the same requests, with the same trace headers, through our waypoint and through a real Envoy,
// under the tracing blocks that istiod makes. What the backend gets, and what the collector is told, must be equal, save ids and
// times, and save what testdata/differences.txt lists with a reason.
package tracing
