// Package egress compares how TLS is made on the way to an endpoint: the same requests through our waypoint and through a real Envoy, to a
// server that answers with the name that it was asked for. Which name that is, and whether the server's certificate is believed, must be
// equal, save what testdata/differences.txt lists with a reason.
package egress
