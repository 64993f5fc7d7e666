//go:build !linux

package memory

// releaseBinaryPages does nothing on this platform, where the waypoint runs
// only for testing. See binary_linux.go.
func releaseBinary() error { return nil }
