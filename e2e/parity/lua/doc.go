// Package lua sends the same requests through gowaypoint and a real Envoy, with
// the scripts in testdata/scripts.yaml. The responses, the upstream requests and
// the scripts' logs must be equal, except as testdata/differences.txt lists.
package lua
