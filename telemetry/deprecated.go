package telemetry

import "time"

// Link is the former name of [UpstreamConn].
//
// Deprecated: Use [UpstreamConn].
type Link = UpstreamConn

// Moment is the former name of [RelativeTime].
//
// Deprecated: Use [RelativeTime].
type Moment = RelativeTime

// Took is the former name of [MillisOf].
//
// Deprecated: Use [MillisOf].
func Took(d time.Duration) Millis { return MillisOf(d) }
