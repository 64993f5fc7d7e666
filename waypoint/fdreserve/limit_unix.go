//go:build unix

package fdreserve

import "syscall"

// limit is how many files the process may have open. Go has raised the soft limit to the hard one when it started.
func openFileLimit() uint64 {
	var rlimit syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &rlimit) != nil {
		return 0
	}
	return uint64(rlimit.Cur) //nolint:unconvert // signed on FreeBSD
}
