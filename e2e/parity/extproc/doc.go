// Package extproc compares external processing: the same requests through our waypoint and through a real Envoy, with the same filter and the same
// processor. What that is shown, and what the client and the backend get, must be equal, save what testdata/differences.txt lists with a reason.
package extproc
