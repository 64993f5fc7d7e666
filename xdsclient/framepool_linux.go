package xdsclient

import "golang.org/x/sys/unix"

// mapped returns n bytes of memory that is not the garbage collector's, until [unmap].
func mapMemory(n int) []byte {
	b, err := unix.Mmap(-1, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return make([]byte, n) // near a limit of address space; unmap leaves it to the collector
	}
	// With huge pages, of 2 MiB, there are 500 times fewer faults. It fails where the kernel was built without them.
	_ = unix.Madvise(b, unix.MADV_HUGEPAGE)
	return b
}

func unmapMemory(b []byte) {
	_ = unix.Munmap(b) // it fails for what mapped had to make
}
