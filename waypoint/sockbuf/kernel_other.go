//go:build !linux

package sockbuf

import "syscall"

func newKernelBuffer(syscall.RawConn, ReceiveOrSend) kernelBuffer { return nil }
