// Package wasm compares plugins: the same modules in our waypoint and in a real Envoy, one written in Rust and one in Go, with the same requests. What clients and
// backends get, and what plugins log, must be equal, save what testdata/differences.txt lists with a reason.
package wasm
