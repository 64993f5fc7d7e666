// Package bodyfilters compares filters that change bodies, such as the
// compressor and gRPC-Web, in gowaypoint and a real Envoy. It sends the same
// messages through both proxies. The messages that the client and the backend
// receive, and the filters' counters, must be equal, except for the differences
// that testdata/differences-*.txt lists with reasons.
package bodyfilters
