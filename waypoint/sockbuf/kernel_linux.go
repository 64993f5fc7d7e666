package sockbuf

import (
	"syscall"

	"golang.org/x/sys/unix"
)

type linuxSocketBuffer struct {
	socket                  syscall.RawConn
	sizeOption              int
	queuedBytesIoctlRequest uint
	autotuningLockBit       int // this buffer's bit in SO_BUF_LOCK
}

func newKernelBuffer(socket syscall.RawConn, d BufferDirection) socketBufferControl {
	if d == Receive {
		return &linuxSocketBuffer{socket, unix.SO_RCVBUF, unix.SIOCINQ, unix.SOCK_RCVBUF_LOCK}
	}
	return &linuxSocketBuffer{socket, unix.SO_SNDBUF, unix.SIOCOUTQ, unix.SOCK_SNDBUF_LOCK}
}

// withFD calls f with the socket's descriptor, unless the socket is closed.
func (b *linuxSocketBuffer) withFD(f func(fd int)) {
	_ = b.socket.Control(func(fd uintptr) { f(int(fd)) })
}

func (b *linuxSocketBuffer) size() int64 {
	size := 0
	b.withFD(func(fd int) { size, _ = unix.GetsockoptInt(fd, unix.SOL_SOCKET, b.sizeOption) })
	return int64(size)
}

func (b *linuxSocketBuffer) segmentSize() (size int64) {
	b.withFD(func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			size = int64(max(info.Snd_mss, info.Rcv_mss))
		}
	})
	return size
}

func (b *linuxSocketBuffer) isEmpty() bool {
	queued := 0
	b.withFD(func(fd int) { queued, _ = unix.IoctlGetInt(fd, b.queuedBytesIoctlRequest) })
	return queued == 0
}

func (b *linuxSocketBuffer) setSize(bytes int64) {
	// Linux doubles the value, to leave room for its own bookkeeping.
	b.withFD(func(fd int) { _ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, b.sizeOption, int(bytes/2)) })
}

func (b *linuxSocketBuffer) enableAutotuning() (ok bool) {
	b.withFD(func(fd int) {
		locks, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK)
		ok = err == nil && unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_BUF_LOCK, locks&^b.autotuningLockBit) == nil
	})
	return ok
}
