//go:build unix

package fdreserve

import "syscall"

// limit is how many files the process may have open. Go has raised the soft limit to the hard one when it started.
func limit() uint64 {
	var of syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_NOFILE, &of) != nil {
		return 0
	}
	return uint64(of.Cur) //nolint:unconvert // signed on FreeBSD
}
