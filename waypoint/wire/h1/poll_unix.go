//go:build unix

package h1

import "syscall"

// IsSocketReadable reports whether a read from the socket c would return
// immediately. It is the basis of [ConnWithReadinessCheck] for a plain TCP
// connection. It is not sufficient for TLS, because the TLS layer may have
// buffered data.
func IsSocketReadable(c syscall.Conn) bool {
	rc, err := c.SyscallConn()
	if err != nil {
		return true // closed
	}
	ready := true
	err = rc.Read(func(fd uintptr) bool {
		var b [1]byte
		_, _, e := syscall.Recvfrom(int(fd), b[:], syscall.MSG_PEEK|syscall.MSG_DONTWAIT)
		ready = e != syscall.EAGAIN && e != syscall.EINTR
		return true
	})
	return ready || err != nil
}
