package history

import (
	"math"
	"math/bits"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// The latency histogram has four buckets per power of two, from 1 µs to 71
// minutes.
const (
	latencyBucketsPerDoubling = 4
	numLatencyBuckets         = 31 * latencyBucketsPerDoubling
)

// A CachedServiceCounters caches the counters of a filter chain's Service,
// which saves a map lookup per request. The zero value is ready to use.
type CachedServiceCounters struct {
	cachedCounters atomic.Pointer[serviceCounters]
}

// serviceCounters holds one Service's traffic counters for the current sampling
// interval, and the data points of earlier intervals. The Recorder's mutex
// guards the fields that are not atomic.
type serviceCounters struct {
	// noLongerTracked is set when the Recorder drops the Service.
	noLongerTracked atomic.Bool

	// Each record increments exactly one counter. The first index is 1 for
	// errors.
	latency     [2][numLatencyBuckets]atomic.Uint32
	sessions    [2]atomic.Uint32
	deniedCount atomic.Uint32

	pointRingBuffer [PointsPerSeries]TrafficSample
	sampleCount     int
	idleIntervals   int // consecutive points without traffic
}

func (s *serviceCounters) countRequestOrTCPSession(r *telemetry.Record) {
	if r.Denied() {
		s.deniedCount.Add(1)
		return
	}
	failed := 0
	if r.Failed() {
		failed = 1
	}
	if r.Protocol == "" {
		s.sessions[failed].Add(1)
		return
	}
	duration, _ := r.Duration.Get()
	s.latency[failed][latencyBucketOf(uint32(min(duration.Microseconds(), math.MaxUint32)))].Add(1)
}

// latencyBucketOf returns the index of the latency histogram bucket for a
// duration in microseconds.
func latencyBucketOf(micros uint32) int {
	shift := max(bits.Len32(micros)-3, 0)
	return shift*latencyBucketsPerDoubling + int(micros>>shift)
}

// bucketUpperBound returns the longest duration in a bucket, in microseconds.
func bucketUpperBound(bucket int) uint32 {
	shift := max(bucket/latencyBucketsPerDoubling-1, 0)
	return uint32(uint64(bucket-shift*latencyBucketsPerDoubling+1)<<shift - 1)
}

// flushCountsToHistory appends a [TrafficSample] with the current counts to the
// Service's history and resets the counters.
func (s *serviceCounters) flushCountsToHistory() {
	p := TrafficSample{Denied: s.deniedCount.Swap(0), Errors: s.sessions[1].Swap(0)}
	p.Requests = p.Denied + p.Errors + s.sessions[0].Swap(0)

	var histogram [numLatencyBuckets]uint32
	var total uint32
	for i := range histogram {
		failed := s.latency[1][i].Swap(0)
		histogram[i] = failed + s.latency[0][i].Swap(0)
		p.Errors += failed
		total += histogram[i]
	}
	p.Requests += total
	// Skip the slowest 1% of the requests.
	for i, slower := numLatencyBuckets-1, uint32(0); i >= 0 && total > 0; i-- {
		slower += histogram[i]
		if slower > total/100 {
			p.P99LatencyMicros = max(bucketUpperBound(i), 1)
			break
		}
	}

	s.pointRingBuffer[s.sampleCount%PointsPerSeries] = p
	s.sampleCount++
	s.idleIntervals++
	if p.Requests > 0 {
		s.idleIntervals = 0
	}
}

// points returns a copy of the Service's traffic history, with one
// [TrafficSample] per sampling interval, oldest first.
func (s *serviceCounters) points() []TrafficSample {
	points := make([]TrafficSample, 0, min(s.sampleCount, PointsPerSeries))
	for i := max(s.sampleCount-PointsPerSeries, 0); i < s.sampleCount; i++ {
		points = append(points, s.pointRingBuffer[i%PointsPerSeries])
	}
	return points
}
