package accesslog

import (
	"io"
	"os"

	"golang.org/x/sys/unix"
)

// pipeRoom is what a pipe may hold at most without privileges (/proc/sys/fs/pipe-max-size).
const maxPipeSize = 1 << 20

// widen makes as much room in a pipe as there may be. The standard output of a container is one, of 64 KiB: a busy proxy fills it in a
// millisecond, and each time that it is full costs two processes a wake-up. Memory is used only while there is something in it. Of
// what is no pipe, or may not grow, nothing changes.
func growPipeBuffer(w io.Writer) {
	file, ok := w.(*os.File)
	if !ok {
		return
	}
	if c, err := file.SyscallConn(); err == nil { // not Fd, which would make the descriptor a blocking one, for others, too
		_ = c.Control(func(fd uintptr) { _, _ = unix.FcntlInt(fd, unix.F_SETPIPE_SZ, maxPipeSize) })
	}
}
