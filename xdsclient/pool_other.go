//go:build !linux

package xdsclient

// allocOffHeapMemory allocates n bytes on the Go heap. Memory is mapped outside
// the heap only on Linux, where waypoints run; see pool_linux.go.

func allocOffHeapMemory(n int) []byte { return make([]byte, n) }
func freeOffHeapMemory([]byte)        {}
