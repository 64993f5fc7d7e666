// Package grpcjson compares calls of gRPC services with JSON: the same requests through our waypoint and through a real Envoy, with the same transcoder and the same
// service. What the client and the service get must be equal, save what testdata/differences.txt lists with a reason.
package grpcjson
