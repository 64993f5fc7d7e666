//go:build !linux

package sockbuf

import "syscall"

func newKernelBuffer(syscall.RawConn, Direction) kernelBuffer { return nil }
