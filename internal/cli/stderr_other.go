//go:build !linux

package cli

// neverWaitForStderr does something on Linux only, where the proxy runs in pods.
func neverWaitForStderr() {}
