//go:build !linux

package xdsclient

// mapMemory allocates n bytes on the Go heap. Memory is mapped outside the heap
// only on Linux, where waypoints run; see framepool_linux.go.

func mapped(n int) []byte { return make([]byte, n) }
func unmap([]byte)        {}
