// Package extauthz compares external authorization in gowaypoint and a real
// Envoy. It sends the same requests through both proxies, with the same filters
// and the same authorization service, over gRPC and over HTTP. The check
// requests, and the messages that the client and the backend receive, must be
// equal, except for the differences that testdata/differences.txt lists with
// reasons.
package extauthz
