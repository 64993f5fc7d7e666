//go:build !linux

package memory

// releaseBinaryPages does nothing on this platform, where the waypoint runs
// only for testing. See executable_pages_linux.go.
func releaseBinaryPages() error { return nil }
