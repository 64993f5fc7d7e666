// Package opening compares what our waypoint and a real Envoy make of a client's first bytes in a tunnel: policies by connection.sni are asked about
// the same TLS hellos, whole, in pieces, odd and broken. Where the two differ, the case says why.
package sni
