package metrics

import (
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// shape says which metrics a series has.
type seriesKind uint8

const (
	kindHTTP         seriesKind = iota // requests_total and the three histograms
	kindGRPCMessages                   // gRPC messages: only peer labels, since they are counted before there is a response
	kindTCP                            // the four TCP counters
	numSeriesKinds
)

// shapeMetrics are the metrics of a shape: first the counters, then the histograms.
var metricsByKind = [numSeriesKinds][]int{
	kindHTTP:         {requestsTotal, requestDuration, requestBytes, responseBytes},
	kindGRPCMessages: {requestMessages, responseMessages},
	kindTCP:          {tcpOpened, tcpClosed, tcpSent, tcpReceived},
}

// key finds a series. It is made of what the labels are made of, but by reference where that is possible: peers, services
// and policies never change, so their addresses stand for their content.
type seriesKey struct {
	config              *statsConfig
	source, destination *telemetry.Peer
	service             *telemetry.Service
	principal           string
	destinationName     string // the destination's name where it is not the service's: special clusters, Host header
	exprValues          string // of the policy's expressions
	flags               telemetry.Flags
	code                int32
	grpcStatus          telemetry.GRPCStatus
	kind                seriesKind
	isGRPC, mtls        bool
}

// identity finds a series by its content: by its labels, per metric of the shape, as they are exported. What the configuration takes away
// from all metrics does not tell series apart, and a change of the configuration that leaves the labels alone goes on with the same ones.
type seriesID struct {
	kind   seriesKind
	labels [4]string // dropped: the metric is switched off
}

// dropped stands for the labels of a metric that is switched off. No rendered text is that.
const droppedLabels = "dropped"

// series is what one kind of requests or connections counts in: a cell of each metric. It lives until it is idle.
type series struct {
	cells      [4]*metricCell
	isOverflow bool        // it stands for what found no room
	deleted    atomic.Bool // it was idle, and is counted no more

	lastUsed    atomic.Int64 // Unix seconds
	openConns   atomic.Int64 // TCP connections that hold the series
	idleSeconds int64        // seconds after which it expires; guarded by Mesh.mu
}

// cellID is what Prometheus knows a cell by.
type cellID struct {
	metric int
	labels string // rendered
}

// cell is the value of one metric with one set of labels. Several series may share it: of requests that differ in a label that only other
// metrics have, or in none since the configuration changed. It lives as long as any of them, so that it never falls.
type metricCell struct {
	histogram        // of a counter only the sum
	id        cellID // labels are dropped: it is not exported
	refCount  int    // that count in it; guarded by Mesh.mu

	exemplars atomic.Pointer[bucketExemplars] // nil until there is one
}

// touch notes the use. It writes only when the second changes, so that cores do not fight over the cache line.
func (s *series) touch(now int64) {
	if s.lastUsed.Load() < now {
		s.lastUsed.Store(now)
	}
}

func (s *series) isExpired(now, maxIdleSeconds int64) bool {
	return s.openConns.Load() == 0 && now-s.lastUsed.Load() > min(s.idleSeconds, maxIdleSeconds)
}

// histogram counts whole numbers into cumulative buckets when it is read.
type histogram struct {
	bounds []float64 // ascending, shared
	counts []atomic.Uint64
	sum    atomic.Uint64
}

func newHistogram(bounds []float64) histogram {
	return histogram{bounds: bounds, counts: make([]atomic.Uint64, len(bounds)+1)}
}

func (h *histogram) observe(v uint64) {
	h.counts[h.bucketIndex(v)].Add(1)
	h.sum.Add(v)
}

// bucket is the index of the first bound that is not below v. It runs three times a request, and so does without calls.
func (h *histogram) bucketIndex(v uint64) int {
	f, low, high := float64(v), 0, len(h.bounds)
	for low < high {
		mid := int(uint(low+high) >> 1)
		if h.bounds[mid] < f {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low
}
