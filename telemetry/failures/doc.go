// Package failures says why a request or a TCP session failed, in the terms of whoever runs the mesh: the Service and its targetPort, the
// VirtualService, a subset of a DestinationRule, the pod.
//
// A [Failure] is data: a [Cause], which is one of a closed set, and the objects, names and times that it is about. The proxy finds it out when a
// request has failed (package waypoint/diagnosis) and leaves it in the request's record. Text is made of it in this package alone, by
// [Failure.Reason] and [Failure.LookAt], so that the log, spans, `waypoint top` and docs/guides/troubleshooting.md say the same.
//
// What clients and endpoints chose is cut and has no control characters. A denial by policy is no failure: see telemetry.Authz.
package failures
