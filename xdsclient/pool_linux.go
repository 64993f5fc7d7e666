package xdsclient

import "golang.org/x/sys/unix"

// allocOffHeapMemory returns n bytes of memory outside the Go heap. The memory
// is valid until it is passed to [freeOffHeapMemory].
func allocOffHeapMemory(n int) []byte {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		// Mapping fails near an address space limit. Fall back to the heap;
		// freeOffHeapMemory leaves such memory to the garbage collector.
		return make([]byte, n)
	}
	// The fault of one huge page can stall the thread for milliseconds. The call
	// fails if the kernel does not support them.
	_ = unix.Madvise(b, unix.MADV_NOHUGEPAGE)
	return b
}

func freeOffHeapMemory(b []byte) {
	_ = unix.Munmap(b) // fails for allocOffHeapMemory's heap fallback
}
