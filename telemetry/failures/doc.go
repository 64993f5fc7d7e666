// Package failures describes why a request or a TCP session failed, in the
// terms that a mesh operator uses: the Service and its targetPort, the
// VirtualService, the DestinationRule subset, the pod.
//
// A [Failure] is plain data: a [Cause] from a fixed set, plus the objects,
// names and times involved. Package waypoint/diagnosis builds it after a
// request has failed and stores it in the request's record. Only
// [Failure.Reason] and [Failure.Hint] turn it into messages, so the log, spans,
// "waypoint top" and docs/guides/troubleshooting.md all use the same wording.
//
// Strings supplied by clients and endpoints are truncated and contain no
// control characters. A policy denial is not a failure; see telemetry.Authz.
package failures
