// Package jwt compares the verification of tokens: the same requests through our waypoint and through a real Envoy, with the same filters,
// tokens and servers of keys. What the client, the backend and the log get must be equal, save what testdata/differences.txt lists with
// a reason.
package jwt
