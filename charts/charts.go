// Package charts embeds the Helm chart so that tests can use it. Those tests
// are in another module. "go test" notices changes to embedded files, but not
// changes to files outside the module that a test reads.
//
// To install the chart, use its directory: helm install waypoint
// charts/waypoint.
package charts

import (
	"embed"
	"io/fs"
)

// chartFiles holds the chart. The "all:" prefix includes files whose names
// begin with _ or a dot, as Helm does.
//
//go:embed all:waypoint
var chartFiles embed.FS

// WaypointChartFS returns the files of the waypoint chart, rooted at the
// chart's directory.
func WaypointChartFS() fs.FS {
	sub, err := fs.Sub(chartFiles, "waypoint")
	if err != nil {
		panic(err) // the path is a valid constant
	}
	return sub
}
