// Package trouble has a table of what goes wrong in a mesh, and of what the waypoint says then.
//
// testdata/*.txt are the table, to be read as a specification. Each row is a kind of trouble that people meet, brought about beside a real istiod: what a client asks and gets, the cause,
// the reason, and what one is to look at. The test wants all four places where somebody may look to agree: the client's status, the line in the proxy's log, /top of the admin port (which
// the page and `waypoint top` show), and the metric that alerts are on. Troubles of the waypoint itself, which no single request has, are rows in Go.
package diagnostics
