//go:build !linux

package xdsclient

// Waypoints run on Linux; see frames_linux.go. Elsewhere all memory is the garbage collector's.

func mapped(n int) []byte { return make([]byte, n) }
func unmap([]byte)        {}
