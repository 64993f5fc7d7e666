package load

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// A Histogram counts durations with a relative error below 1%. It has 128
// buckets for each power of two of nanoseconds. The zero value is an empty
// histogram that is ready to use. A Histogram is safe for concurrent use.
type Histogram struct {
	buckets [(64 - subBucketBits) << subBucketBits]atomic.Uint64
	count   atomic.Uint64
}

const subBucketBits = 7 // 2^7 buckets per power of two: 1/128 < 1%

func histogramBucketIndex(ns uint64) int {
	shift := max(bits.Len64(ns)-subBucketBits-1, 0)
	return shift<<subBucketBits + int(ns>>shift) // less than 2^(subBucketBits+1)
}

// bucketUpperBound returns the largest value that falls into bucket.
func bucketUpperBound(bucket int) uint64 {
	shift := max(bucket>>subBucketBits-1, 0)
	return uint64(bucket-shift<<subBucketBits+1)<<shift - 1 // never negative
}

// Add records d. A negative duration is recorded as 0.
func (h *Histogram) Add(d time.Duration) {
	h.buckets[histogramBucketIndex(uint64(max(d, 0)))].Add(1) // never negative
	h.count.Add(1)
}

// Count returns the number of recorded durations.
func (h *Histogram) Count() uint64 { return h.count.Load() }

// Quantile returns the duration that the fraction q of all recorded durations
// does not exceed, rounded up by less than 1%. For example, Quantile(0.99) is
// the P99. It returns 0 if the histogram is empty.
func (h *Histogram) Quantile(q float64) time.Duration {
	want := uint64(q * float64(h.count.Load()))
	sum := uint64(0)
	last := 0
	for i := range h.buckets {
		n := h.buckets[i].Load()
		if n == 0 {
			continue
		}
		last = i
		sum += n
		if sum > want {
			break
		}
	}
	if sum == 0 {
		return 0
	}
	return time.Duration(bucketUpperBound(last)) // derived from a Duration, so it fits
}
