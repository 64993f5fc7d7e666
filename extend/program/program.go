// Package program runs the waypoint command line with custom filters compiled
// in. See package [extend] for how to write a filter.
//
//	func main() { program.Main(extend.Middleware("tenant", newTenant)) }
//
// The resulting binary has the same commands as the standard one. The proxy and
// demo commands run the filters, and preflight treats them as supported.
package program

import (
	"github.com/gowaypoint/gowaypoint/extend"
	"github.com/gowaypoint/gowaypoint/internal/cli"
)

// version overrides the version that the binary reports. Set it with the linker
// flag -X github.com/gowaypoint/gowaypoint/extend/program.version=1.2.3.
var version string

// Main runs the command given by the process's arguments, with extensions
// compiled in, and then exits the process. It panics if two extensions have the
// same name.
func Main(extensions ...extend.Extension) {
	cli.Main(version, extensions...)
}
