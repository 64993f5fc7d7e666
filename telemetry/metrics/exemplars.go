package metrics

import (
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// exemplar is a request whose trace can be looked at.
type exemplar struct {
	traceID        string
	durationMillis uint64 // milliseconds
	timestamp      int64  // Unix milliseconds
}

// exemplars are the last sampled requests of a duration histogram, one for each bucket.
type bucketExemplars []atomic.Pointer[exemplar]

// maxExemplars bounds those of all series: at some 150 bytes each they stay below 2 MB, whatever is sampled. Beyond it a bucket that has
// one gets newer ones, and others get none.
const maxExemplars = 10_000

// exemplify notes a request if its span is exported, so that a point of the histogram leads to a trace that is there. Without a trace
// it costs a comparison.
func (m *Mesh) recordExemplar(c *metricCell, r *telemetry.Record, d time.Duration) {
	if !r.Sampled || r.TraceID == "" {
		return
	}
	list := c.exemplars.Load()
	if list == nil {
		made := make(bucketExemplars, len(c.counts))
		c.exemplars.CompareAndSwap(nil, &made)
		list = c.exemplars.Load()
	}
	v := uint64(d.Milliseconds())
	slot := &(*list)[c.bucketIndex(v)]
	if slot.Load() == nil && m.exemplarCount.Add(1) > maxExemplars {
		m.exemplarCount.Add(-1)
		return
	}
	trace := strings.Clone(r.TraceID)                           // it is a part of a longer text, with the ids of others
	slot.Store(&exemplar{trace, v, r.Start.Add(d).UnixMilli()}) // two at once take room for one too many, which is little
}

// forget gives back the room of a cell that is no more.
func (m *Mesh) releaseExemplars(c *metricCell) {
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

// exemplar writes what OpenMetrics has behind a bucket's value.
func (e *promWriter) writeExemplar(bucket int, list *bucketExemplars) {
	if list == nil {
		return
	}
	x := (*list)[bucket].Load()
	if x == nil {
		return
	}
	e.writeStrings(` # {trace_id="`, x.traceID, `"} `, strconv.FormatUint(x.durationMillis, 10), " ",
		strconv.FormatFloat(float64(x.timestamp)/1000, 'f', 3, 64))
}
