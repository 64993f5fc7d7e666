package stats

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
)

// A streamTracker periodically updates the gRPC message count metrics for the
// open streams of one stats filter. Without it, the messages of a stream that
// lasts for days would be counted only when the stream ends. A timer drives the
// updates, so they also happen while a stream is idle. The timer runs only
// while streams are open.
type streamTracker struct {
	filterChainMetrics *metrics.Chain
	shards             [8]streamShard
	timerRunning       atomic.Bool
	reportTimer        atomic.Pointer[time.Timer]
}

type streamShard struct {
	mu       sync.Mutex
	listHead *grpcStream
	_        [48]byte // keeps locks on separate cache lines
}

// A grpcStream is the state of one in-flight gRPC request whose message counts
// are reported periodically. All fields except sentUpstream are guarded by the
// mutex of the [streamShard] that holds the stream.
type grpcStream struct {
	tracker    *streamTracker
	exchange   *filter.Exchange
	shardIndex int
	prev, next *grpcStream

	messageCounts *filter.GRPCMessageCounts
	// Generation of messageCounts for this request.
	messageCountsGeneration             uint64
	reportedRequests, reportedResponses uint64

	// sentUpstream is set when the request starts to be sent upstream. From
	// then on, the data that labeledRecord needs is known. That data does not
	// change while the body is streaming, because a request is retried only
	// after its body has ended.
	sentUpstream    atomic.Bool
	labeledRecord   telemetry.Record // only the source and destination fields
	labelValues     metrics.Values   // results of the label expressions
	labelsEvaluated bool
}

var (
	lastAssignedShard atomic.Uint32
	streamPool        = sync.Pool{
		New: func() any {
			return &grpcStream{shardIndex: int(lastAssignedShard.Add(1) % uint32(len(streamTracker{}.shards)))}
		},
	}
)

// track starts tracking the gRPC request x and returns its stream.
func (t *streamTracker) track(x *filter.Exchange) *grpcStream {
	s := streamPool.Get().(*grpcStream)
	s.tracker = t
	s.exchange = x
	s.messageCounts = x.GRPCMessages
	s.messageCountsGeneration = x.GRPCMessages.ReuseGeneration.Load()
	s.labelsEvaluated = !t.filterChainMetrics.Dynamic()
	sh := &t.shards[s.shardIndex]
	sh.mu.Lock()
	s.next = sh.listHead
	if s.next != nil {
		s.next.prev = s
	}
	sh.listHead = s
	sh.mu.Unlock()
	t.startTimer()
	return s
}

// requestObserver and responseObserver are the [filter.BodyFilter]
// implementations for the two directions of a stream. They leave the body
// unchanged.
type (
	requestObserver  grpcStream
	responseObserver grpcStream
)

// Data implements [filter.BodyFilter] and returns p unchanged. On its first
// call, it saves the source and destination of the gRPC stream, for use as
// labels in the periodic message count metrics. It may run on the request's
// goroutine or on the goroutine that forwards the request body.
func (o *requestObserver) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if o.sentUpstream.Load() {
		return p, nil
	}
	r := o.exchange.Record
	sh := &o.tracker.shards[o.shardIndex]
	sh.mu.Lock()
	defer sh.mu.Unlock()
	w := &o.labeledRecord
	w.Start = r.Start
	w.Source = r.Source
	w.Destination = r.Destination
	w.Service = r.Service
	w.PeerPrincipal = r.PeerPrincipal
	w.LocalPrincipal = r.LocalPrincipal
	w.UpstreamCluster = r.UpstreamCluster
	w.RouteName = r.RouteName
	w.Authority = o.exchange.Request.Authority
	o.sentUpstream.Store(true)
	return p, nil
}

// Data implements [filter.BodyFilter] and returns p unchanged. On its first
// call, it evaluates the CEL expressions of the custom metric labels. The gRPC
// stream's messages can then be counted before the stream ends, and always with
// the same labels. Only the request's goroutine may call Data, because an
// expression can read any attribute of the request.
func (o *responseObserver) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if o.labelsEvaluated {
		return p, nil
	}
	v := o.tracker.filterChainMetrics.Values(o.exchange.Record)
	sh := &o.tracker.shards[o.shardIndex]
	sh.mu.Lock()
	o.labelValues = v
	o.labelsEvaluated = true
	sh.mu.Unlock()
	return p, nil
}

// untrack stops tracking the finished gRPC stream s and returns it to the pool.
// requests and responses are the stream's total request and response message
// counts. Messages that have not been reported yet are added to the metrics.
func (t *streamTracker) untrack(s *grpcStream, r *telemetry.Record, requests, responses uint64) {
	sh := &t.shards[s.shardIndex]
	sh.mu.Lock()
	if s.next != nil {
		s.next.prev = s.prev
	}
	if s.prev != nil {
		s.prev.next = s.next
	} else {
		sh.listHead = s.next
	}
	sh.mu.Unlock()
	if requests > s.reportedRequests || responses > s.reportedResponses {
		if !s.labelsEvaluated {
			s.labelValues = t.filterChainMetrics.Values(r)
		}
		t.filterChainMetrics.ObserveMessages(r, s.labelValues, requests-s.reportedRequests,
			responses-s.reportedResponses)
	}
	s.tracker = nil
	s.exchange = nil
	s.prev = nil
	s.next = nil
	s.messageCounts = nil
	s.reportedRequests = 0
	s.reportedResponses = 0
	if s.sentUpstream.Load() {
		s.sentUpstream.Store(false)
		s.labeledRecord = telemetry.Record{}
	}
	s.labelValues = ""
	s.labelsEvaluated = false
	streamPool.Put(s)
}

// startTimer starts the reporting timer if it is not running.
func (t *streamTracker) startTimer() {
	interval := t.filterChainMetrics.ReportingInterval()
	if interval <= 0 || t.timerRunning.Load() || !t.timerRunning.CompareAndSwap(false, true) {
		return
	}
	timer := t.reportTimer.Load()
	if timer == nil {
		timer = time.AfterFunc(time.Hour, t.onReportTimer)
		t.reportTimer.Store(timer) // store the timer before it can fire
	}
	timer.Reset(interval)
}

func (t *streamTracker) onReportTimer() {
	if t.reportAllStreams(time.Now()) {
		t.reportTimer.Load().Reset(t.filterChainMetrics.ReportingInterval())
		return
	}
	t.timerRunning.Store(false)
	// A stream that was added in the meantime saw a running timer and did not
	// start it.
	for i := range t.shards {
		t.shards[i].mu.Lock()
		hasStreams := t.shards[i].listHead != nil
		t.shards[i].mu.Unlock()
		if hasStreams {
			t.startTimer()
			return
		}
	}
}

// reportAllStreams updates the gRPC message count metrics with the messages
// that each open stream has carried since its last update. It returns false if
// no stream is open.
func (t *streamTracker) reportAllStreams(now time.Time) (hasStreams bool) {
	for i := range t.shards {
		sh := &t.shards[i]
		sh.mu.Lock()
		for s := sh.listHead; s != nil; s = s.next {
			hasStreams = true
			t.reportStream(s, now)
		}
		sh.mu.Unlock()
	}
	return hasStreams
}

func (t *streamTracker) reportStream(s *grpcStream, now time.Time) {
	requests, responses := s.messageCounts.Requests.Load(), s.messageCounts.Responses.Load()
	switch {
	case s.messageCounts.ReuseGeneration.Load() != s.messageCountsGeneration:
		// finished; untrack will report the rest.
		return
	case !s.sentUpstream.Load() || !s.labelsEvaluated:
		return
	case requests == s.reportedRequests && responses == s.reportedResponses:
		return
	}
	s.labeledRecord.Duration = telemetry.MillisOf(now.Sub(s.labeledRecord.Start))
	t.filterChainMetrics.ObserveMessages(&s.labeledRecord, s.labelValues, requests-s.reportedRequests,
		responses-s.reportedResponses)
	s.reportedRequests = requests
	s.reportedResponses = responses
}
