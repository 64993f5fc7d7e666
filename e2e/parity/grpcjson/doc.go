// Package grpcjson compares gRPC-JSON transcoding in gowaypoint and a real
// Envoy. It sends the same requests through both proxies, with the same
// transcoder configuration and the same gRPC service. The messages that the
// client and the service receive must be equal, except for the differences that
// testdata/differences-*.txt lists with reasons.
package grpcjson
