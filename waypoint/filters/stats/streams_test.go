package stats

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	statsv1 "istio.io/api/envoy/extensions/stats"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/metrics"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

func call(f *httpFilter, messages *filter.Messages) *filter.Exchange {
	x := New("POST", "/s/m", "content-type: application/grpc")
	x.Messages = messages
	f.Request(x)
	x.Record.Destination = &telemetry.Peer{Workload: "backend"} // chosen after the filters have run
	return x
}

// pass sends a piece through the bodies that the filter has named.
func pass(t *testing.T, x *filter.Exchange) {
	if _, err := Pass(x, nil, "piece"); err != nil {
		t.Error(err)
	}
}

// Messages of a stream that lasts are counted while it lasts, and none is counted twice.
func TestMessagesOfALongStream(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	f := Build(t, HTTP(m), "istio.stats", config()).(*httpFilter)
	x := call(f, &filter.Messages{})
	x.Messages.Requests.Add(1)
	x.Messages.Responses.Add(3)
	none := func(why string) {
		t.Helper()
		var b strings.Builder
		if err := m.WritePrometheus(&b); err != nil || strings.Contains(b.String(), "messages_total{") {
			t.Errorf("counted %s (%v)\n%s", why, err, b.String())
		}
	}
	f.streams.count(time.Now())
	none("before the endpoint is known")
	pass(t, x)
	none("before the interval is over")
	f.streams.count(time.Now())
	f.streams.count(time.Now())
	expect(t, m, "istio_request_messages_total 1", "istio_response_messages_total 3")

	// At the end the counting filter, which comes first in the chain, has written the totals and gone on to another request.
	x.Messages.Use.Add(1)
	x.Messages.Requests.Store(100)
	f.streams.count(time.Now())
	x.Messages = nil
	x.Record.RequestMessages, x.Record.ResponseMessages = 2, 4
	f.Finish(x)
	expect(t, m, "istio_request_messages_total 2", "istio_response_messages_total 4", "istio_requests_total 1")
	if x.Local(f) != nil || f.streams.count(time.Now()) {
		t.Error("Finish leaves something behind")
	}
}

// What is kept of one stream is not the next one's.
func TestStreamIsClean(t *testing.T) {
	c := config()
	c.Metrics = []*statsv1.MetricConfig{{Dimensions: map[string]string{"path": "request.path"}}}
	f := Build(t, HTTP(metrics.NewMesh(metrics.MeshOptions{})), "istio.stats", c).(*httpFilter)
	x, other := call(f, &filter.Messages{}), call(f, &filter.Messages{})
	s := x.Local(f).(*stream)
	pass(t, x)
	x.Response = &message.Head{}
	f.Response(x)
	pass(t, x)
	x.Messages.Requests.Add(2)
	x.Messages.Responses.Add(3)
	f.streams.count(time.Now())
	f.Finish(other)
	f.Finish(x)
	if left := Left(s, "shard", "use"); len(left) > 0 {
		t.Errorf("the next request finds %v", left)
	}
}

// With labels by expression they are known when the answer begins, and stay.
func TestExpressionsOfALongStream(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	c := config()
	c.Metrics = []*statsv1.MetricConfig{{Dimensions: map[string]string{"path": "request.path"}}}
	f := Build(t, HTTP(m), "istio.stats", c).(*httpFilter)
	x := call(f, &filter.Messages{})
	x.Record.Path = "/s/m"
	x.Messages.Requests.Add(1)
	pass(t, x)
	x.Response = &message.Head{}
	f.Response(x)
	pass(t, x)
	x.Record.Path = "/other"
	f.streams.count(time.Now())
	x.Messages.Requests.Add(1)
	f.Finish(x)
	var b strings.Builder
	if err := m.WritePrometheus(&b); err != nil || !strings.Contains(b.String(), `path="/s/m"} 2`) {
		t.Errorf("(%v)\n%s", err, b.String())
	}
}

// The clock ticks by itself while there are streams, and only then. Every message of many short and long streams is counted once.
func TestStreamsAtOnce(t *testing.T) {
	m := metrics.NewMesh(metrics.MeshOptions{})
	c := config()
	c.TcpReportingDuration = durationpb.New(time.Millisecond)
	f := Build(t, HTTP(m), "istio.stats", c).(*httpFilter)
	const workers, calls, each = 8, 100, 20
	var wg sync.WaitGroup
	for range workers {
		wg.Go(func() {
			messages := &filter.Messages{} // used again for each call, as the filter that counts does
			for range calls {
				x := call(f, messages)
				for range each {
					pass(t, x)
					messages.Requests.Add(1)
				}
				x.Record.RequestMessages, x.Messages = messages.Requests.Load(), nil
				messages.Use.Add(1)
				messages.Requests.Store(0)
				f.Finish(x)
			}
		})
	}
	wg.Wait()
	var b strings.Builder
	if err := m.WritePrometheus(&b); err != nil {
		t.Fatal(err)
	}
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
		t.Errorf("counted %d messages of %d", sum, workers*calls*each)
	}
	for f.streams.ticking.Load() { // ends by itself
		time.Sleep(time.Millisecond)
	}
	long := call(f, &filter.Messages{})
	pass(t, long)
	long.Messages.Requests.Add(1000)
	want := fmt.Sprintf("} %d\n", sum+1000)
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(time.Millisecond) { // nothing but the clock counts them
		b.Reset()
		if err := m.WritePrometheus(&b); err != nil {
			t.Fatal(err)
		}
		if strings.Contains(b.String(), want) {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("no %q in\n%s", want, b.String())
		}
	}
	f.Finish(long)
}

func BenchmarkCall(b *testing.B) {
	f, err := HTTP(metrics.NewMesh(metrics.MeshOptions{})).New("istio.stats", config())
	if err != nil {
		b.Fatal(err)
	}
	s := f.(*httpFilter)
	x := New("POST", "/s/m", "content-type: application/grpc")
	messages := &filter.Messages{}
	b.ReportAllocs()
	for b.Loop() {
		x.Messages = messages
		s.Request(x)
		s.Response(x)
		for _, body := range LifeOf(x).Bodies {
			if _, err := body.Data(nil, nil); err != nil {
				b.Fatal(err)
			}
		}
		LifeOf(x).Bodies = LifeOf(x).Bodies[:0]
		x.Record.RequestMessages, x.Record.ResponseMessages = 1, 1
		x.Messages = nil
		s.Finish(x)
	}
}
