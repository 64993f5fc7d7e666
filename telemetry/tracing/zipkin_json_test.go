package tracing

import (
	"encoding/json"
	"net"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/openzipkin/zipkin-go/model"
	"github.com/openzipkin/zipkin-go/reporter"
)

// TestZipkinJSONMatchesLibrary verifies that spans are encoded as zipkin-go
// encodes them.
func TestZipkinJSONMatchesLibrary(t *testing.T) {
	start := time.Date(2026, 11, 28, 12, 0, 0, 123456789, time.UTC)
	four, six := zipkinEndpoint{"Waypoint.Default", netip.MustParseAddr("10.0.0.1")},
		zipkinEndpoint{"w", netip.MustParseAddr("2001:db8::1")}
	root := spanContext{traceIDHigh: 0xabc, traceIDLow: 0xdef, id: 0x12}
	for name, c := range map[string]struct {
		local zipkinEndpoint
		span  finishedSpan
	}{
		"least":    {zipkinEndpoint{service: "w"}, finishedSpan{spanContext: root, start: start}},
		"no local": {zipkinEndpoint{}, finishedSpan{spanContext: root, start: start}},
		"IPv4": {
			four, finishedSpan{
				spanContext: root,
				name:        "Echo.Default:80/*",
				start:       start,
				duration:    1499 * time.Nanosecond,
			},
		},
		"IPv6": {
			six, finishedSpan{
				spanContext: spanContext{traceIDHigh: 1, traceIDLow: 2, id: 3, sharesSpanIDWithCaller: true},
				start:       start,
				duration:    1500 * time.Nanosecond,
			},
		},
		"short id": {
			four, finishedSpan{
				spanContext: spanContext{traceIDLow: 0xdef, id: 1, parentID: 0x00c0ffee},
				start:       start,
				duration:    time.Hour,
			},
		},
		"own texts": {four, finishedSpan{spanContext: randomRootSpanContext(), start: start, duration: time.Hour}},
		"texts": {four, finishedSpan{
			spanContext: root,
			name:        "ÄÖ <a&b>",
			start:       start,
			duration:    time.Second,
			tags: []spanTag{
				{name: "z", value: "\x00\xff\"\\\n\u2028"}, {name: "a", value: "plain"}, {name: "ü<", value: "~ "},
			},
		}},
		"events": {
			four, finishedSpan{
				spanContext: root,
				start:       start,
				duration:    time.Second,
				events:      []spanEvent{{"policy", start.Add(499), 1200}, {"pool", start.Add(1501), 0}},
			},
		},
		"no time": {
			four, finishedSpan{spanContext: root, duration: time.Second, events: []spanEvent{{name: "policy"}}},
		},
	} {
		z := &zipkinExporter{localEndpointJSON: c.local.encodeJSON()}
		want, err := reporter.JSONSerializer{}.Serialize([]*model.SpanModel{toZipkinModel(c.local, &c.span)})
		if err != nil {
			t.Fatal(err)
		}
		got := append(z.appendSpan([]byte{'['}, &c.span), ']')
		if !reflect.DeepEqual(mustDecodeJSON(t, got), mustDecodeJSON(t, want)) || len(got) != len(want) {
			t.Errorf("%s: appendSpan() =\n%s\nwant\n%s", name, got, want)
		}
		if room := z.estimateSize(&c.span); len(got) > room && name != "texts" {
			t.Errorf("%s: encoded %d bytes, want at most the estimated %d", name, len(got), room)
		}
	}
}

func randomRootSpanContext() spanContext {
	c := spanContext{cachedTraceparent: zipkinRootSpanIDPool.nextID()}
	c.parseIDsFromTraceparent()
	return c
}

// toZipkinModel converts f to zipkin-go's span model.
func toZipkinModel(local zipkinEndpoint, f *finishedSpan) *model.SpanModel {
	s := &model.SpanModel{
		SpanContext: model.SpanContext{
			TraceID: model.TraceID{High: f.spanContext.traceIDHigh, Low: f.spanContext.traceIDLow},
			ID:      model.ID(f.spanContext.id),
		},
		Name:      f.name,
		Kind:      model.Server,
		Shared:    f.spanContext.sharesSpanIDWithCaller,
		Timestamp: f.start,
		Duration:  max(f.duration, time.Microsecond),
		Tags:      map[string]string{},
	}
	if f.spanContext.parentID != 0 {
		parent := model.ID(f.spanContext.parentID)
		s.ParentID = &parent
	}
	if local != (zipkinEndpoint{}) {
		s.LocalEndpoint = &model.Endpoint{ServiceName: local.service}
		if a := local.addr; a.Is4() {
			s.LocalEndpoint.IPv4 = net.IP(a.AsSlice())
		} else if a.Is6() {
			s.LocalEndpoint.IPv6 = net.IP(a.AsSlice())
		}
	}
	for _, e := range f.events {
		if !f.start.IsZero() {
			s.Annotations = append(s.Annotations, model.Annotation{
				Timestamp: e.timestamp,
				Value:     e.name + " " + e.duration.Round(time.Microsecond).String(),
			})
		}
	}
	for _, t := range f.tags {
		s.Tags[t.name] = t.value
	}
	return s
}

func mustDecodeJSON(t *testing.T, text []byte) (v any) {
	t.Helper()
	if err := json.Unmarshal(text, &v); err != nil {
		t.Errorf("decoding %s: %v", text, err)
	}
	return v
}

func BenchmarkZipkinJSON(b *testing.B) {
	local := zipkinEndpoint{"waypoint.default", netip.MustParseAddr("10.0.0.1")}
	f := finishedSpan{
		spanContext: randomRootSpanContext(),
		name:        "echo.default.svc.cluster.local:80/*",
		start:       time.Now(),
		duration:    time.Millisecond,
	}
	for _, name := range []string{"component", "node_id", "guid:x-request-id", "http.url", "http.method",
		"http.protocol", "http.status_code", "user_agent",
		"downstream_cluster", "peer.address", "request_size", "response_size", "response_flags", "upstream_cluster",
		"upstream_cluster.name", "istio.mesh_id"} {
		f.tags = append(f.tags, spanTag{name: name, value: "a value of usual length"})
	}
	b.Run("ours", func(b *testing.B) {
		z := &zipkinExporter{localEndpointJSON: local.encodeJSON()}
		for b.Loop() {
			z.appendSpan(make([]byte, 0, z.estimateSize(&f)), &f)
		}
	})
	b.Run("library", func(b *testing.B) {
		for b.Loop() {
			_, _ = reporter.JSONSerializer{}.Serialize([]*model.SpanModel{toZipkinModel(local, &f)})
		}
	})
}
