package stats

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
)

// streams are the gRPC requests that a filter has under way. Every interval the messages of all of them are counted, so that a stream of
// days shows in rates, whether or not anything passes at that moment. Nothing ticks while there are none.
type streamTracker struct {
	chain        *metrics.Chain
	shards       [8]streamShard
	timerRunning atomic.Bool
	timer        atomic.Pointer[time.Timer]
}

type streamShard struct {
	mu    sync.Mutex
	first *stream
	_     [48]byte // two locks do not share a cache line
}

// stream is one request. Its shard's lock guards it, save for reached.
type stream struct {
	tracker    *streamTracker
	x          *filter.Exchange
	shard      int
	prev, next *stream

	messages            *filter.MessageCounts
	use                 uint64 // of messages, while they are this request's
	requests, responses uint64 // counted so far

	// reached is set once the request is on its way to an endpoint. Then who has what is below is known, and does not change while a body
	// passes: a request that is sent anew has come to its end before.
	forwarded   atomic.Bool
	labelRecord telemetry.Record // who talks to whom, and nothing else
	values      metrics.Values   // of the configuration's expressions, once evaluated
	evaluated   bool
}

var (
	lastShard  atomic.Uint32
	streamPool = sync.Pool{
		New: func() any { return &stream{shard: int(lastShard.Add(1) % uint32(len(streamTracker{}.shards)))} },
	}
)

// begin adds a request that has messages to count.
func (t *streamTracker) track(x *filter.Exchange) *stream {
	s := streamPool.Get().(*stream)
	s.tracker, s.x = t, x
	s.messages, s.use, s.evaluated = x.GRPCMessages, x.GRPCMessages.Generation.Load(), !t.chain.Dynamic()
	sh := &t.shards[s.shard]
	sh.mu.Lock()
	if s.next = sh.first; s.next != nil {
		s.next.prev = s
	}
	sh.first = s
	sh.mu.Unlock()
	t.startTimer()
	return s
}

// request and response are the bodies of a stream's two directions, which pass unchanged.
type (
	requestObserver  stream
	responseObserver stream
)

// Data notes who talks to whom when the first of the request goes out. The request's own goroutine calls it, or the one that passes its body on.
func (s *requestObserver) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if s.forwarded.Load() {
		return p, nil
	}
	r := s.x.Record
	sh := &s.tracker.shards[s.shard]
	sh.mu.Lock()
	defer sh.mu.Unlock()
	w := &s.labelRecord
	w.Start, w.Source, w.Destination, w.Service = r.Start, r.Source, r.Destination, r.Service
	w.PeerPrincipal, w.LocalPrincipal = r.PeerPrincipal, r.LocalPrincipal
	w.UpstreamCluster, w.RouteName, w.Authority = r.UpstreamCluster, r.RouteName, s.x.Request.Authority
	s.forwarded.Store(true)
	return p, nil
}

// Data notes the labels that expressions give, in case the answer goes on for long. It does so once: all messages of a stream have the same labels. Only
// the request's own goroutine calls it, since an expression may ask for anything.
func (s *responseObserver) Data(p []byte, _ *header.Fields) ([]byte, error) {
	if s.evaluated {
		return p, nil
	}
	v := s.tracker.chain.Values(s.x.Record)
	sh := &s.tracker.shards[s.shard]
	sh.mu.Lock()
	s.values, s.evaluated = v, true
	sh.mu.Unlock()
	return p, nil
}

// end counts the rest of a request's messages and forgets it.
func (t *streamTracker) untrack(s *stream, r *telemetry.Record, requests, responses uint64) {
	sh := &t.shards[s.shard]
	sh.mu.Lock()
	if s.next != nil {
		s.next.prev = s.prev
	}
	if s.prev != nil {
		s.prev.next = s.next
	} else {
		sh.first = s.next
	}
	sh.mu.Unlock()
	if requests > s.requests || responses > s.responses {
		if !s.evaluated {
			s.values = t.chain.Values(r)
		}
		t.chain.ObserveMessages(r, s.values, requests-s.requests, responses-s.responses)
	}
	s.tracker, s.x, s.prev, s.next, s.messages, s.requests, s.responses = nil, nil, nil, nil, nil, 0, 0
	if s.forwarded.Load() {
		s.forwarded.Store(false)
		s.labelRecord = telemetry.Record{}
	}
	s.values, s.evaluated = "", false
	streamPool.Put(s)
}

// start makes the clock tick, if it does not.
func (t *streamTracker) startTimer() {
	interval := t.chain.ReportingInterval()
	if interval <= 0 || t.timerRunning.Load() || !t.timerRunning.CompareAndSwap(false, true) {
		return
	}
	timer := t.timer.Load()
	if timer == nil {
		timer = time.AfterFunc(time.Hour, t.tick)
		t.timer.Store(timer) // before it can tick
	}
	timer.Reset(interval)
}

func (t *streamTracker) tick() {
	if t.reportAll(time.Now()) {
		t.timer.Load().Reset(t.chain.ReportingInterval())
		return
	}
	t.timerRunning.Store(false)
	for i := range t.shards { // one that began meanwhile has found the clock ticking
		t.shards[i].mu.Lock()
		hasStreams := t.shards[i].first != nil
		t.shards[i].mu.Unlock()
		if hasStreams {
			t.startTimer()
			return
		}
	}
}

// count counts the messages of all streams so far. It tells whether there are any streams.
func (t *streamTracker) reportAll(now time.Time) (hasStreams bool) {
	for i := range t.shards {
		sh := &t.shards[i]
		sh.mu.Lock()
		for s := sh.first; s != nil; s = s.next {
			hasStreams = true
			t.reportStream(s, now)
		}
		sh.mu.Unlock()
	}
	return hasStreams
}

func (t *streamTracker) reportStream(s *stream, now time.Time) {
	requests, responses := s.messages.Requests.Load(), s.messages.Responses.Load()
	switch {
	case s.messages.Generation.Load() != s.use: // the request is over, and its end comes by soon
		return
	case !s.forwarded.Load() || !s.evaluated:
		return
	case requests == s.requests && responses == s.responses:
		return
	}
	s.labelRecord.Duration = telemetry.Took(now.Sub(s.labelRecord.Start))
	t.chain.ObserveMessages(&s.labelRecord, s.values, requests-s.requests, responses-s.responses)
	s.requests, s.responses = requests, responses
}
