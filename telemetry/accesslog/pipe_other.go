//go:build !linux

package accesslog

import "io"

// growPipeBuffer does nothing on platforms other than Linux, where waypoints
// run. See pipe_linux.go.

func growPipeBuffer(io.Writer) {}
