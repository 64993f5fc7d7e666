// Package monotime reads the monotonic clock as an integer, for code that stores
// the start of an interval in an atomic variable.
//
// A deadline that a peer checks, such as the expiry of a certificate, must follow
// the wall clock. An interval, such as an idle timeout, must follow the monotonic
// clock, which neither jumps nor advances while the machine sleeps. A [time.Time]
// has both, but [time.Time.UnixNano] keeps only the wall clock.
package monotime

import "time"

var origin = time.Now()

// Nanos returns the current time in nanoseconds. Only the difference between two
// results has a meaning. The result is positive, so zero can stand for "never".
func Nanos() int64 { return origin.UnixNano() + int64(time.Since(origin)) }

// Since returns the time that has passed since Nanos returned start.
func Since(start int64) time.Duration { return time.Duration(Nanos() - start) }
