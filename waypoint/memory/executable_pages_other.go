//go:build !linux

package memory

// dropResidentExecutablePages does nothing on this platform, where the waypoint
// runs only for testing. See executable_pages_linux.go.
func dropResidentExecutablePages() error { return nil }
