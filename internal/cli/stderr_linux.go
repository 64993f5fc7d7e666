package cli

import "golang.org/x/sys/unix"

// stderrRoom is what a pipe may hold without privileges: a crash with the stacks of a busy proxy fits in it.
const stderrPipeSize = 1 << 20

// neverWaitForStderr makes writes to standard error fail where nobody reads it. Go's runtime writes there when a crash ends the process,
// which would otherwise hang and keep its port. Only a pipe of its own is changed: if standard output is the same one, log lines
// would be lost whenever it is full for a moment.
func setStderrNonblocking() {
	const stdout, stderr = 1, 2
	var out, err unix.Stat_t
	if unix.Fstat(stdout, &out) != nil || unix.Fstat(stderr, &err) != nil {
		return
	}
	if err.Mode&unix.S_IFMT != unix.S_IFIFO || err.Dev == out.Dev && err.Ino == out.Ino {
		return
	}
	_, _ = unix.FcntlInt(stderr, unix.F_SETPIPE_SZ, stderrPipeSize) // it stays as it is, then
	_ = unix.SetNonblock(stderr, true)                              // likewise
}
