//go:build !linux

package accesslog

import "io"

// growPipeBuffer does nothing, because only Linux can resize a pipe. See
// pipe_linux.go.
func growPipeBuffer(io.Writer) {}
