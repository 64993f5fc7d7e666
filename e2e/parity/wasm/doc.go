// Package wasm compares Wasm plugins in gowaypoint and a real Envoy. It runs
// the same two modules, one written in Rust and one in Go, with the same
// requests. The plugins' metrics, and the messages that the client and the
// backend receive, must be equal, except for the differences that
// testdata/differences-*.txt lists with reasons.
package wasm
