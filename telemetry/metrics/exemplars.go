package metrics

import (
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// An exemplar links a histogram bucket to the trace of one sampled request.
type exemplar struct {
	traceID        string
	durationMillis uint64
	unixMillis     int64
}

// bucketExemplars holds the most recent exemplar for each bucket of a duration
// histogram.
type bucketExemplars []atomic.Pointer[exemplar]

// maxExemplars is the maximum number of OpenMetrics exemplars that are stored
// for all histogram buckets together. Each uses about 150 bytes, so the total
// stays below 2 MB at any trace sampling rate. Once the limit is reached, a
// bucket that has an exemplar can still replace it, but other buckets do not
// get one.
const maxExemplars = 10_000

// recordExemplar links the latency histogram c to the trace of request r. The
// link is stored as the exemplar of the bucket that contains the duration d. It
// is stored only if the request's span is exported, so that every exemplar
// refers to a trace that exists. For other requests the call costs one
// comparison.
func (m *Mesh) recordExemplar(c *metricValue, r *telemetry.Record, d time.Duration) {
	if !r.Sampled || r.TraceID == "" {
		return
	}
	list := c.exemplars.Load()
	if list == nil {
		made := make(bucketExemplars, len(c.bucketCounts))
		c.exemplars.CompareAndSwap(nil, &made)
		list = c.exemplars.Load()
	}
	v := uint64(d.Milliseconds())
	slot := &(*list)[c.bucketIndex(v)]
	if slot.Load() == nil && m.exemplarCount.Add(1) > maxExemplars {
		m.exemplarCount.Add(-1)
		return
	}
	// The trace ID is a substring of a longer string that also holds other
	// requests' IDs.
	trace := strings.Clone(r.TraceID)
	// If two requests fill an empty slot concurrently, the count is one too
	// high, which is harmless.
	slot.Store(&exemplar{trace, v, r.Start.Add(d).UnixMilli()})
}

// releaseExemplars discards the exemplars of the histogram c, which is being
// deleted, so that they no longer count toward maxExemplars.
func (m *Mesh) releaseExemplars(c *metricValue) {
	list := c.exemplars.Load()
	if list == nil {
		return
	}
	for i := range *list {
		if (*list)[i].Swap(nil) != nil {
			m.exemplarCount.Add(-1)
		}
	}
}

// writeExemplar writes the exemplar of the given bucket, if it has one, in the
// OpenMetrics syntax that follows a bucket's value. list may be nil.
func (w *promWriter) writeExemplar(bucket int, list *bucketExemplars) {
	if list == nil {
		return
	}
	x := (*list)[bucket].Load()
	if x == nil {
		return
	}
	w.writeStrings(` # {trace_id="`, x.traceID, `"} `, strconv.FormatUint(x.durationMillis, 10), " ",
		strconv.FormatFloat(float64(x.unixMillis)/1000, 'f', 3, 64))
}
