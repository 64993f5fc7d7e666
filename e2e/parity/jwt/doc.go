// Package jwt compares JWT authentication in gowaypoint and a real Envoy. It
// sends the same requests through both proxies, with the same filters, tokens
// and JWKS endpoints. The access logs, and the messages that the client and the
// backend receive, must be equal, except for the differences that
// testdata/differences.txt lists with reasons.
package jwt
