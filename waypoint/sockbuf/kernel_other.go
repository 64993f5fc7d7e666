//go:build !linux

package sockbuf

import "syscall"

func newKernelBuffer(syscall.RawConn, BufferDirection) socketBufferControl { return nil }
