// Package diagnostics tests how the waypoint reports the failures that can
// occur in a mesh.
//
// The files testdata/*.txt form a table that serves as a specification. Each
// row describes a common failure, which the test causes with a real istiod. A
// row has the client's request and response status, the cause, the reason, and
// the troubleshooting hint. The test verifies that five sources agree: the
// client's status, the proxy's log, the /top and /recent admin endpoints (which
// the admin UI, `waypoint top` and `waypoint tap` display), and the metric that
// alerts use. Problems of the waypoint itself belong to no single request, so
// their rows are written in Go.
package diagnostics
