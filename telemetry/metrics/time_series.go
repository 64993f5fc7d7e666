package metrics

import (
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
)

// A seriesKind identifies a group of Istio's standard metrics that are recorded
// together: HTTP requests, gRPC messages or TCP connections.
type seriesKind uint8

const (
	seriesKindHTTP seriesKind = iota // requests_total and the three histograms
	// seriesKindGRPCMessages has only the peer labels, because messages are
	// counted before the response is known.
	seriesKindGRPCMessages
	seriesKindTCP // the four TCP counters
	numSeriesKinds
)

// metricsByTrafficType lists the metrics of each series kind, with counters
// before histograms.
var metricsByTrafficType = [numSeriesKinds][]int{
	seriesKindHTTP:         {metricRequestsTotal, metricRequestDuration, metricRequestBytes, metricResponseBytes},
	seriesKindGRPCMessages: {metricRequestMessages, metricResponseMessages},
	seriesKindTCP:          {metricTCPConnsOpened, metricTCPConnsClosed, metricTCPSentBytes, metricTCPReceivedBytes},
}

// A seriesKey is the map key for finding a request's time series without
// formatting its labels. It holds the data from which the labels are computed,
// such as the source and destination workloads and the response code.
// Workloads, services and configurations are immutable, so they are compared by
// pointer.
type seriesKey struct {
	config                      *statsConfig
	sourcePeer, destinationPeer *telemetry.Peer
	service                     *telemetry.Service
	principal                   string
	// destinationName is set if the destination's name is not the service's
	// name, but that of a special cluster or the Host header.
	destinationName        string
	concatenatedCELResults string // results of the config's expressions
	responseFlags          telemetry.Flags
	responseCode           int32
	grpcStatus             telemetry.GRPCStatus
	kind                   seriesKind
	isGRPC, isMTLS         bool
}

// A seriesID identifies a group of time series by their final Prometheus
// labels, with one label string per metric. The labels are those after the
// configured overrides. If the configuration removes a label from all metrics,
// requests that differ only in that label get the same ID. A configuration
// change that leaves the labels unchanged also keeps the ID, so the counters
// continue.
type seriesID struct {
	kind               seriesKind
	labelTextPerMetric [4]string // droppedMetricMarker for a dropped metric
}

// droppedMetricMarker is used in place of the rendered labels of a metric that
// the configuration drops. renderLabels never produces this string.
const droppedMetricMarker = "dropped"

// A timeSeriesGroup holds the values of a group of metrics, such as the HTTP
// request metrics, for all requests or connections that have the same labels.
// It is removed after it has been unused for its idle timeout.
type timeSeriesGroup struct {
	valuePerMetric [4]*metricValue
	isOverflow     bool        // counts requests beyond MaxSeries
	deleted        atomic.Bool // expired and removed by a sweep

	lastUsedSecond     atomic.Int64 // see [Mesh.secondOf]
	openConns          atomic.Int64 // open TCP connections prevent expiry
	idleTimeoutSeconds int64        // idle timeout; guarded by Mesh.mu
}

// A valueKey identifies a [metricValue] as Prometheus does, by its metric and
// labels.
type valueKey struct {
	metricIndex    int
	renderedLabels string // as returned by renderLabels
}

// A metricValue is one Prometheus time series: the counter or histogram of one
// metric for one set of labels.
//
// It is reference-counted, because several [timeSeriesGroup] values can share
// it. For example, if response_code is removed from only this metric, requests
// with status 200 and 404 have different groups but the same metricValue. It is
// kept until the last of them expires, so its value never decreases.
type metricValue struct {
	histogram                // a counter uses only the sum
	metricAndLabels valueKey // not exported if renderedLabels is droppedMetricMarker
	refCount        int      // series using the cell; guarded by Mesh.mu

	exemplars atomic.Pointer[bucketExemplars] // nil until the first exemplar
}

// secondOf returns t as the number of seconds since m was created. Unlike Unix
// time, that follows the monotonic clock, so series outlast a machine's sleep.
func (m *Mesh) secondOf(t time.Time) int64 { return int64(t.Sub(m.createdAt) / time.Second) }

func (m *Mesh) currentSecond() int64 { return m.secondOf(m.opts.Now()) }

// updateLastUsedTime records that s was used in the second now. It writes only
// when the second has changed, to avoid cache line contention between CPUs.
func (s *timeSeriesGroup) updateLastUsedTime(now int64) {
	if s.lastUsedSecond.Load() < now {
		s.lastUsedSecond.Store(now)
	}
}

func (s *timeSeriesGroup) isExpired(now, maxIdleSeconds int64) bool {
	return s.openConns.Load() == 0 && now-s.lastUsedSecond.Load() > min(s.idleTimeoutSeconds, maxIdleSeconds)
}

// A histogram counts integer observations per bucket. The counts are made
// cumulative only when they are written.
type histogram struct {
	bucketBounds []float64 // ascending; shared between histograms
	bucketCounts []atomic.Uint64
	sum          atomic.Uint64
}

func newHistogram(bounds []float64) histogram {
	return histogram{bucketBounds: bounds, bucketCounts: make([]atomic.Uint64, len(bounds)+1)}
}

func (h *histogram) observe(v uint64) {
	h.bucketCounts[h.bucketIndex(v)].Add(1)
	h.sum.Add(v)
}

// bucketIndex returns the index of the first bound that is at least v. The
// binary search is written out to avoid function calls, because it runs three
// times per request.
func (h *histogram) bucketIndex(v uint64) int {
	f := float64(v)
	low := 0
	high := len(h.bucketBounds)
	for low < high {
		mid := int(uint(low+high) >> 1)
		if h.bucketBounds[mid] < f {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low
}
