// Package bodies compares the filters that change bodies: the same messages through our waypoint and through a real Envoy, with the compressor
// and with gRPC-Web. What the client and the backend get must be equal, and Envoy's counters, save what testdata/differences-*.txt lists with a
// reason.
package bodyfilters
