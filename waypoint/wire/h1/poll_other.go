//go:build !unix

package h1

import "syscall"

// IsSocketReadable always returns true, because this platform has no
// non-blocking check. Idle connections are therefore never reused, and each
// request opens a new one. Waypoints run on Linux; see poll_unix.go.
func IsSocketReadable(syscall.Conn) bool { return true }
