package cli

import "golang.org/x/sys/unix"

// stderrPipeSize is the largest pipe buffer that an unprivileged process can
// request. It is large enough for the goroutine stacks of a busy proxy that
// crashes.
const stderrPipeSize = 1 << 20

// setStderrNonblocking makes writes to standard error fail instead of blocking
// when its pipe is full. The Go runtime writes crash reports there, and a
// crashed process would otherwise hang while still holding its port.
//
// It does nothing unless standard error is a pipe separate from standard
// output. On a shared pipe, log lines would be lost whenever the pipe was
// briefly full.
func setStderrNonblocking() {
	const stdout, stderr = 1, 2
	var out, err unix.Stat_t
	if unix.Fstat(stdout, &out) != nil || unix.Fstat(stderr, &err) != nil {
		return
	}
	if err.Mode&unix.S_IFMT != unix.S_IFIFO || (err.Dev == out.Dev && err.Ino == out.Ino) {
		return
	}
	_, _ = unix.FcntlInt(stderr, unix.F_SETPIPE_SZ, stderrPipeSize)
	_ = unix.SetNonblock(stderr, true)
}
