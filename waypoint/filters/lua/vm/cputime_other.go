//go:build !linux && !darwin

package vm

import "time"

// threadCPUTime returns the wall clock in place of the thread's CPU time.
func threadCPUTime() time.Duration { return time.Duration(time.Now().UnixNano()) }
