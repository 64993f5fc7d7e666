//go:build !linux

package cli

// setStderrNonblocking does nothing on this platform. It is only needed on
// Linux, where the proxy runs in pods.
func setStderrNonblocking() {}
