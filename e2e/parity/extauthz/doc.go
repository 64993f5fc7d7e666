// Package extauthz compares external authorization: the same requests through our waypoint and through a real Envoy, with the same filters
// and the same authorization service, over gRPC and over HTTP. What that service is asked, and what the client and the backend get, must be
// equal, save what testdata/differences.txt lists with a reason.
package extauthz
