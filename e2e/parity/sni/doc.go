// Package sni compares how gowaypoint and a real Envoy inspect a client's first
// bytes in a tunnel. It evaluates connection.sni policies against the same TLS
// ClientHello messages, including fragmented, unusual and malformed ones. Each
// test case records whether the two proxies differ.
package sni
