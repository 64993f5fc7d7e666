// Package extproc compares external processing in gowaypoint and a real Envoy.
// It sends the same requests through both proxies, with the same filter and the
// same external processor. The messages that the external processor, the client
// and the backend receive must be equal, except for the differences that
// testdata/differences.txt lists with reasons.
package extproc
