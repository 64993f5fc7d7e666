package stats

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"
)

func startCall(f *httpFilter, messages *filter.GRPCMessageCounts) *filter.Exchange {
	x := New("POST", "/s/m", "content-type: application/grpc")
	x.GRPCMessages = messages
	f.Request(x)
	x.Record.Destination = &telemetry.Peer{Workload: "backend"} // chosen after the filters have run
	return x
}

// sendChunk sends a chunk through the body filters that were added to x.
func sendChunk(t *testing.T, x *filter.Exchange) {
	if _, err := RunBodyFilters(x, nil, "piece"); err != nil {
		t.Error(err)
	}
}

// TestLongStreamIsReportedInFlight verifies that a stream's messages are
// reported while it is open, and that no message is counted twice.
func TestLongStreamIsReportedInFlight(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	f := MustCompile(t, NewHTTPCompiler(m), "istio.stats", pluginConfig()).(*httpFilter)
	x := startCall(f, &filter.GRPCMessageCounts{})
	x.GRPCMessages.Requests.Add(1)
	x.GRPCMessages.Responses.Add(3)
	expectNoMessages := func(when string) {
		t.Helper()
		var b strings.Builder
		if err := m.WritePrometheus(&b); err != nil || strings.Contains(b.String(), "messages_total{") {
			t.Errorf("message counts are reported %s (error: %v), want none yet:\n%s", when, err, b.String())
		}
	}
	f.grpcStreamTracker.reportAllStreams(time.Now())
	expectNoMessages("before the endpoint is known")
	sendChunk(t, x)
	expectNoMessages("before the interval is over")
	f.grpcStreamTracker.reportAllStreams(time.Now())
	f.grpcStreamTracker.reportAllStreams(time.Now())
	expectSeries(t, m, "istio_request_messages_total 1", "istio_response_messages_total 3")

	// When the stream ends, the grpc_stats filter, which is earlier in the
	// chain, has already written the totals and reused its counters for another
	// request.
	x.GRPCMessages.ReuseGeneration.Add(1)
	x.GRPCMessages.Requests.Store(100)
	f.grpcStreamTracker.reportAllStreams(time.Now())
	x.GRPCMessages = nil
	x.Record.RequestMessages = 2
	x.Record.ResponseMessages = 4
	f.Finish(x)
	expectSeries(t, m, "istio_request_messages_total 2", "istio_response_messages_total 4", "istio_requests_total 1")
	if x.PrivateData(f) != nil || f.grpcStreamTracker.reportAllStreams(time.Now()) {
		t.Error("state remains after Finish(), want it cleared")
	}
}

// TestPooledStreamIsReset verifies that no state of a stream leaks to the next
// request.
func TestPooledStreamIsReset(t *testing.T) {
	c := pluginConfig()
	c.Metrics = []*statsv1.MetricConfig{{Dimensions: map[string]string{"path": "request.path"}}}
	f := MustCompile(t, NewHTTPCompiler(metrics.NewMesh(metrics.MeshOptions{})), "istio.stats", c).(*httpFilter)
	x, other := startCall(f, &filter.GRPCMessageCounts{}), startCall(f, &filter.GRPCMessageCounts{})
	s := x.PrivateData(f).(*grpcStream)
	sendChunk(t, x)
	x.Response = &message.Head{}
	f.Response(x)
	sendChunk(t, x)
	x.GRPCMessages.Requests.Add(2)
	x.GRPCMessages.Responses.Add(3)
	f.grpcStreamTracker.reportAllStreams(time.Now())
	f.Finish(other)
	f.Finish(x)
	if dirty := FindUnclearedStructFields(s, "shardIndex", "use"); len(dirty) > 0 {
		t.Errorf("fields not cleared for the next request = %v, want none", dirty)
	}
}

// TestLongStreamKeepsExpressionLabels verifies that label expressions are
// evaluated when the response starts and keep their values afterward.
func TestLongStreamKeepsExpressionLabels(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	c := pluginConfig()
	c.Metrics = []*statsv1.MetricConfig{{Dimensions: map[string]string{"path": "request.path"}}}
	f := MustCompile(t, NewHTTPCompiler(m), "istio.stats", c).(*httpFilter)
	x := startCall(f, &filter.GRPCMessageCounts{})
	x.Record.Path = "/s/m"
	x.GRPCMessages.Requests.Add(1)
	sendChunk(t, x)
	x.Response = &message.Head{}
	f.Response(x)
	sendChunk(t, x)
	x.Record.Path = "/other"
	f.grpcStreamTracker.reportAllStreams(time.Now())
	x.GRPCMessages.Requests.Add(1)
	f.Finish(x)
	var b strings.Builder
	if err := m.WritePrometheus(&b); err != nil || !strings.Contains(b.String(), `path="/s/m"} 2`) {
		t.Errorf("WritePrometheus() = %v, want a count of 2 for path=\"/s/m\" in:\n%s", err, b.String())
	}
}

// TestConcurrentStreamsAreCountedOnce verifies that each message of many short
// and long streams is counted exactly once, and that the timer runs only while
// there are streams.
func TestConcurrentStreamsAreCountedOnce(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	c := pluginConfig()
	c.TcpReportingDuration = durationpb.New(time.Millisecond)
	f := MustCompile(t, NewHTTPCompiler(m), "istio.stats", c).(*httpFilter)
	const workers, calls, each = 8, 100, 20
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			messages := &filter.GRPCMessageCounts{} // reused for each call, as grpc_stats does
			for range calls {
				x := startCall(f, messages)
				for range each {
					sendChunk(t, x)
					messages.Requests.Add(1)
				}
				x.Record.RequestMessages = messages.Requests.Load()
				x.GRPCMessages = nil
				messages.ReuseGeneration.Add(1)
				messages.Requests.Store(0)
				f.Finish(x)
			}
		})
	}
	wg.Wait()
	var b strings.Builder
	testutil.NoError(t, m.WritePrometheus(&b))
	sum := 0
	for line := range strings.Lines(b.String()) {
		if strings.HasPrefix(line, "istio_request_messages_total{") {
			var n int
			if _, err := fmt.Sscan(line[strings.LastIndexByte(line, ' ')+1:], &n); err != nil {
				t.Fatal(err)
			}
			sum += n
		}
	}
	if sum != workers*calls*each {
		t.Errorf("counted %d messages, want %d", sum, workers*calls*each)
	}
	testutil.WaitFor(t, "the timer to stop by itself", func() bool { return !f.grpcStreamTracker.timerRunning.Load() })
	long := startCall(f, &filter.GRPCMessageCounts{})
	sendChunk(t, long)
	long.GRPCMessages.Requests.Add(1000)
	want := fmt.Sprintf("} %d\n", sum+1000)
	// Only the timer reports these messages.
	testutil.Eventually(t, "the messages of the open stream", func() error {
		b.Reset()
		testutil.NoError(t, m.WritePrometheus(&b))
		if !strings.Contains(b.String(), want) {
			return fmt.Errorf("no %q in\n%s", want, b.String())
		}
		return nil
	})
	f.Finish(long)
}

func BenchmarkCall(b *testing.B) {
	f, err := NewHTTPCompiler(metrics.NewMesh(metrics.MeshOptions{})).New("istio.stats", pluginConfig())
	if err != nil {
		b.Fatal(err)
	}
	s := f.(*httpFilter)
	x := New("POST", "/s/m", "content-type: application/grpc")
	messages := &filter.GRPCMessageCounts{}
	b.ReportAllocs()
	for b.Loop() {
		x.GRPCMessages = messages
		s.Request(x)
		s.Response(x)
		for _, body := range GetFakeCallbacks(x).BodyFilters {
			if _, err := body.Data(nil, nil); err != nil {
				b.Fatal(err)
			}
		}
		GetFakeCallbacks(x).BodyFilters = GetFakeCallbacks(x).BodyFilters[:0]
		x.Record.RequestMessages = 1
		x.Record.ResponseMessages = 1
		x.GRPCMessages = nil
		s.Finish(x)
	}
}
