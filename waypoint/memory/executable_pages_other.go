//go:build !linux

package memory

// releaseBinaryPages does nothing on this platform, where the waypoint runs
// only for testing. See binary_linux.go.
func releaseBinaryPages() error { return nil }
