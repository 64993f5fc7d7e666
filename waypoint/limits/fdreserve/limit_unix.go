//go:build unix

package fdreserve

import "syscall"

// openFileLimit returns the maximum number of files that the process may have
// open, or 0 if it is unknown. The Go runtime raises the soft limit to the hard
// limit at startup.
func openFileLimit() uint64 {
	var rlimit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &rlimit) != nil {
		return 0
	}
	return uint64(rlimit.Cur) //nolint:unconvert // signed on FreeBSD
}
