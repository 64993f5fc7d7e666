// Package silent makes endpoints unresponsive, as they are when their node dies
// or their process hangs, and compares the effect on clients of gowaypoint with
// the effect on clients of Envoy.
//
// The tests run in a separate network namespace, in which a pod's packets can
// be dropped. This requires root.
package silent
