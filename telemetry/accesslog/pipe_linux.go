package accesslog

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// maxPipeSize is the largest pipe buffer, in bytes, that an unprivileged
// process may request (/proc/sys/fs/pipe-max-size).
const maxPipeSize = 1 << 20

// growPipeBuffer raises the capacity of w to maxPipeSize if w is a pipe. It has
// no effect if w is not a pipe or cannot grow.
//
// A container's standard output is a 64 KiB pipe. A busy proxy fills that in a
// millisecond, and each time it fills, two processes have to be woken. The
// larger buffer uses memory only while it holds data.
func growPipeBuffer(w io.Writer) {
	file, ok := w.(*os.File)
	if !ok {
		return
	}
	// Avoid file.Fd, which would switch the descriptor to blocking mode for its
	// other users too.
	if c, err := file.SyscallConn(); err == nil {
		_ = c.Control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, maxPipeSize) })
	}
}
