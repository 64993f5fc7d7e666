// Package egress compares upstream TLS origination in gowaypoint and a real
// Envoy. It sends the same requests through both proxies to a server that
// responds with the SNI that it received. The proxies must send the same SNI
// and agree on whether to trust the server's certificate, except for the
// differences that testdata/differences.txt lists with reasons.
package egress
