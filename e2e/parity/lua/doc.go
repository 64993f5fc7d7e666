// Package lua sends the same requests through gowaypoint and a real Envoy, with
// the scripts in testdata/scripts.yaml. The responses and the upstream requests
// must be equal, except for the differences that testdata/differences.txt lists
// with reasons.
package lua
