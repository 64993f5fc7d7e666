package tracing

import (
	"fmt"
	"maps"
	"regexp"
	"strings"
	"testing"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// TestSamplingDecision verifies that sampling works as in Envoy's connection
// manager. The decision is read from the request ID, forced by headers, or
// derived from the ID's random part, and is capped by overall_sampling.
func TestSamplingDecision(t *testing.T) {
	// Sampling values 1 and 9999.
	const low, high = "00000001-0b1c-4f3a-8f7e-1c2b3a4d5e6f", "0000270f-0b1c-4f3a-8f7e-1c2b3a4d5e6f"
	p := NewProvider(Options{})
	for _, c := range []struct {
		name    string
		config  string
		headers headerMap
		id      string
		want    Reason
		digit   byte
	}{
		{"one percent, low", `{"random_sampling":{"value":1}}`, headerMap{}, low, Sampled, '9'},
		{"one percent, high", `{"random_sampling":{"value":1}}`, headerMap{}, high, NotTraced, '4'},
		{"nothing configured is all", `{}`, headerMap{}, high, Sampled, '9'},
		{"forced", `{"random_sampling":{"value":0}}`, headerMap{"x-envoy-force-trace": "1"}, high, ServiceForced, 'a'},
		{"client", `{"random_sampling":{"value":0}}`, headerMap{"x-client-trace-id": "x"}, high, ClientForced, 'b'},
		{
			"client, switched off", `{"random_sampling":{"value":0},"client_sampling":{"value":0}}`,
			headerMap{"x-client-trace-id": "x"}, high, NotTraced, '4',
		},
		{"decided before us", `{"random_sampling":{"value":0}}`, headerMap{}, WithReason(high, Sampled), Sampled, '9'},
		{
			"overall bounds it", `{"overall_sampling":{"value":50}}`, headerMap{"x-envoy-force-trace": "1"},
			high, NotTraced, '4',
		},
		{
			"overall takes it back", `{"overall_sampling":{"value":0}}`, headerMap{},
			WithReason(low, Sampled), NotTraced, '4',
		},
		{
			"a version that says nothing stays", `{"random_sampling":{"value":0}}`, headerMap{},
			"0000270f-0b1c-7f3a-8f7e-1c2b3a4d5e6f", NotTraced, '7',
		},
		{"no UUID, but a number", `{}`, headerMap{}, "00000001-abc", Sampled, 0},
		{"no number", `{}`, headerMap{"x-envoy-force-trace": "1"}, "hello-there", NotTraced, 0},
		{"no number, but a reason", `{}`, headerMap{}, "zzzzzzzz-0b1c-9f3a-8f7e-1c2b3a4d5e6f", NotTraced, 0},
	} {
		got, reason := newTracer(t, p, c.config).Decide(c.headers, c.id)
		if reason != c.want {
			t.Errorf("%s: reason = %v, want %v", c.name, reason, c.want)
		}
		if c.digit != 0 && got[traceReasonDigitIndex] != c.digit {
			t.Errorf("%s: request ID = %q, want the reason digit %q", c.name, got, c.digit)
		}
		if c.digit == 0 && got != c.id {
			t.Errorf("%s: request ID = %q, want %q", c.name, got, c.id)
		}
	}
	tr, _, err := p.Tracer(parseTracingConfig(t, `{}`), RequestIDConfig{})
	testutil.NoError(t, err)
	if got, reason := tr.Decide(headerMap{}, low); got != low || reason != Sampled {
		t.Errorf("Decide() without reason packing = %s %v, want %v Sampled", got, reason, low)
	}
	tr, _, err = p.Tracer(parseTracingConfig(t, `{"random_sampling":{"value":0}}`),
		RequestIDConfig{UseForSampling: true})
	testutil.NoError(t, err)
	if _, reason := tr.Decide(headerMap{}, WithReason(high, Sampled)); reason != NotTraced {
		t.Errorf("Decide() without reason packing = %v, want NotTraced", reason)
	}
}

func TestRequestIDsAreUniqueUUIDs(t *testing.T) {
	form := regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)
	seen := map[string]bool{}
	for range 10000 {
		s := NewRequestID()
		if seen[s] || !form.MatchString(s) {
			t.Fatalf("NewRequestID() = %q, want a new UUID", s)
		}
		seen[s] = true
	}
	if n := testing.AllocsPerRun(100, func() { _ = NewRequestID() }); n > 1 {
		t.Errorf("%v allocations, want only the string", n)
	}
	for _, r := range []Reason{NotTraced, Sampled, ServiceForced, ClientForced} {
		if got := ReasonOf(WithReason(testRequestID, r)); got != r {
			t.Errorf("ReasonOf() = %v, want %v", got, r)
		}
	}
	if c, err := CompileRequestID(nil); err != nil || c != DefaultRequestID {
		t.Errorf("CompileRequestID(nil) = %v, %v, want DefaultRequestID", c, err)
	}
}

func BenchmarkRequestID(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		_ = NewRequestID()
	}
}

// TestExtractTraceContext covers valid and invalid forms of the B3 and W3C
// headers.
func TestExtractTraceContext(t *testing.T) {
	const trace, span = "463ac35c9f6413ad48485a3953bb6124", "a2fb4a1d1a96d312"
	b3 := func(h headerMap) (string, string, string) { return describeIncomingContext(extractB3(h)) }
	w3c := func(h headerMap) (string, string, string) { return describeIncomingContext(extractW3C(h)) }
	for _, c := range []struct {
		name                string
		extract             func(headerMap) (string, string, string)
		headers             headerMap
		trace, span, sample string
	}{
		{"multi", b3, headerMap{"x-b3-traceid": trace, "x-b3-spanid": span, "x-b3-sampled": "1"}, trace, span, "yes"},
		{"multi, 64 bits, deferred", b3, headerMap{"x-b3-traceid": span, "x-b3-spanid": span}, span, span, "-"},
		{
			"multi, debug", b3, headerMap{"x-b3-traceid": trace, "x-b3-spanid": span, "x-b3-flags": "1"},
			trace, span, "yes",
		},
		{"only a decision", b3, headerMap{"x-b3-sampled": "0"}, "", "", "no"},
		{"single", b3, headerMap{"b3": trace + "-" + span + "-1-" + span}, trace, span, "yes"},
		{"single, deferred", b3, headerMap{"b3": trace + "-" + span}, trace, span, "-"},
		{"single, decision", b3, headerMap{"b3": "0"}, "", "", "no"},
		{"single, debug", b3, headerMap{"b3": trace + "-" + span + "-d"}, trace, span, "yes"},
		{
			"single before multi", b3,
			headerMap{"b3": "0", "x-b3-traceid": trace, "x-b3-spanid": span, "x-b3-sampled": "1"}, "", "", "no",
		},
		{
			"ids that are not padded", b3, headerMap{"x-b3-traceid": "463ac", "x-b3-spanid": "1", "x-b3-sampled": "1"},
			"00000000000463ac", "0000000000000001", "yes",
		},
		{
			"20 digits", b3, headerMap{
				"x-b3-traceid": "463ac35c9f6413ad4848", "x-b3-spanid": span, "x-b3-sampled": "1",
			}, "", "", "yes",
		},
		{
			"an empty decision", b3, headerMap{"x-b3-traceid": trace, "x-b3-spanid": span, "x-b3-sampled": ""},
			trace, span, "no",
		},
		{"zero ids", b3, headerMap{"x-b3-traceid": "0000000000000000", "x-b3-spanid": span}, "", "", "-"},
		{"no hex", b3, headerMap{"x-b3-traceid": "+63ac35c9f6413ad", "x-b3-spanid": span}, "", "", "-"},
		{"traceparent", w3c, headerMap{"traceparent": "00-" + trace + "-" + span + "-01"}, trace, span, "yes"},
		{
			"traceparent, not sampled", w3c, headerMap{"traceparent": "00-" + trace + "-" + span + "-00"},
			trace, span, "no",
		},
		{"random and sampled", w3c, headerMap{"traceparent": "00-" + trace + "-" + span + "-03"}, trace, span, "yes"},
		{"random, not sampled", w3c, headerMap{"traceparent": "00-" + trace + "-" + span + "-02"}, trace, span, "no"},
		{"a later version", w3c, headerMap{"traceparent": "cc-" + trace + "-" + span + "-01-what"}, trace, span, "yes"},
		{"version 00 with more", w3c, headerMap{"traceparent": "00-" + trace + "-" + span + "-01-what"}, "", "", "-"},
		{"version ff", w3c, headerMap{"traceparent": "ff-" + trace + "-" + span + "-01"}, "", "", "-"},
		{
			"upper case", w3c, headerMap{"traceparent": "00-463AC35C9F6413AD48485A3953BB6124-" + span + "-01"},
			trace, span, "yes",
		},
		{
			"multi, sampled by a letter", b3,
			headerMap{"x-b3-traceid": trace, "x-b3-spanid": span, "x-b3-sampled": "d"}, trace, span, "no",
		},
		{
			"zero trace", w3c,
			headerMap{"traceparent": "00-00000000000000000000000000000000-" + span + "-01"}, "", "", "-",
		},
		{"flags no hex", w3c, headerMap{"traceparent": "00-" + trace + "-" + span + "-0x"}, "", "", "-"},
		{"short", w3c, headerMap{"traceparent": "00-1-1-01"}, "", "", "-"},
	} {
		tr, sp, sa := c.extract(c.headers)
		if tr != c.trace || sp != c.span || sa != c.sample {
			t.Errorf("%s: extracted %q %q %s, want %q %q %s", c.name, tr, sp, sa, c.trace, c.span, c.sample)
		}
	}
}

func describeIncomingContext(in incomingTraceContext) (trace, span, sampled string) {
	sampled = "-"
	if in.sampled != nil {
		sampled = map[bool]string{true: "yes", false: "no"}[*in.sampled]
	}
	if !in.hasParent {
		return "", "", sampled
	}
	return in.parentSpan.traceID(), formatHex64(in.parentSpan.id), sampled
}

// TestB3FallsBackToW3C verifies that with USE_B3_WITH_W3C_PROPAGATION, W3C
// context is read if there is no B3 context, and both formats are injected.
func TestB3FallsBackToW3C(t *testing.T) {
	z := startZipkin(t)
	p := NewProvider(testOptions(collectorDialerTo(z.Listener.Addr().String())))
	defer closeProvider(t, p)
	tr := newTracer(t, p, zipkinTracingJSON(`,"trace_context_option":"USE_B3_WITH_W3C_PROPAGATION"`))
	span := tr.Start(headerMap{"traceparent": "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"}, NotTraced)
	out := headerMap{"b3": "old"}
	span.Inject(out)
	for name, want := range map[string]string{
		"x-b3-traceid":      "4bf92f3577b34da6a3ce929d0e0e4736",
		"x-b3-parentspanid": "00f067aa0ba902b7",
		"traceparent":       "00-4bf92f3577b34da6a3ce929d0e0e4736-" + out["x-b3-spanid"] + "-01",
		"b3":                "",
	} {
		if got := out[name]; got != want {
			t.Errorf("injected %s = %q, want %q", name, got, want)
		}
	}
}

// TestB3HeaderFormIsPreserved verifies that B3 context is injected in the form
// that the caller used, and never in both forms.
func TestB3HeaderFormIsPreserved(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	tr := newTracer(t, p, zipkinTracingJSON(""))
	for _, c := range []struct {
		name     string
		in, want headerMap
	}{
		{"single", headerMap{"b3": "a2fb4a1d1a96d312-463ac35c9f6413ad-0", "x-b3-traceid": "stale", "x-b3-sampled": "1"},
			headerMap{"b3": "<trace>-<span>-0-463ac35c9f6413ad"}},
		{"single, only a decision", headerMap{"b3": "0"}, headerMap{"b3": "<trace>-<span>-0"}},
		{"multi", headerMap{"x-b3-traceid": "a2fb4a1d1a96d312", "x-b3-spanid": "463ac35c9f6413ad", "x-b3-sampled": "0"},
			headerMap{
				"x-b3-traceid": "<trace>", "x-b3-spanid": "<span>", "x-b3-parentspanid": "463ac35c9f6413ad",
				"x-b3-sampled": "0",
			}},
		{
			"nonsense", headerMap{"b3": "nonsense", "x-b3-parentspanid": "stale"},
			headerMap{"x-b3-traceid": "<trace>", "x-b3-spanid": "<span>", "x-b3-sampled": "0"},
		},
	} {
		span := tr.Start(c.in, NotTraced)
		span.Inject(c.in)
		for k, v := range c.in {
			c.in[k] = strings.NewReplacer(span.TraceID(), "<trace>", span.SpanID(), "<span>").Replace(v)
		}
		if !maps.Equal(c.in, c.want) {
			t.Errorf("%s: injected %v, want %v", c.name, c.in, c.want)
		}
	}
}

// TestTraceIDOptions covers shared spans, 64-bit trace IDs, timestamped trace
// IDs and no_context_propagation.
func TestTraceIDOptions(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	config := func(from, to string) string {
		return regexp.MustCompile(regexp.QuoteMeta(from)).ReplaceAllString(zipkinTracingJSON(""), to)
	}
	in := headerMap{"x-b3-traceid": "a2fb4a1d1a96d312", "x-b3-spanid": "463ac35c9f6413ad"}

	shared := newTracer(t, p, config(`"shared_span_context":false`, `"shared_span_context":true`)).Start(in, Sampled)
	out := headerMap{}
	shared.Inject(out)
	if out["x-b3-spanid"] != "463ac35c9f6413ad" || !shared.spanContext.sharesSpanIDWithCaller {
		t.Errorf("injected headers = %v, want the caller's span ID", out)
	}
	narrow := newTracer(t, p, config(`"trace_id_128bit":true`, `"trace_id_128bit":false`)).Start(headerMap{}, NotTraced)
	if out = (headerMap{}); len(narrow.TraceID()) != 16 {
		t.Errorf("TraceID() = %s, want 16 digits", narrow.TraceID())
	}
	narrow.Inject(out)
	if out["x-b3-sampled"] != "0" || out["x-b3-spanid"] != narrow.TraceID() {
		t.Errorf("injected headers = %v, want an unsampled span with the 64-bit trace ID", out)
	}
	stamped := newTracer(t, p, config(`"trace_id_128bit":true`,
		`"trace_id_128bit":true,"timestamp_trace_ids":true`)).Start(headerMap{}, NotTraced)
	if ts := stamped.spanContext.traceIDHigh >> 32; ts < 1700000000 {
		t.Errorf("timestamp in the trace ID = %d, want the current time", ts)
	}
	quiet := newTracer(t, p, config(`"client_sampling"`, `"no_context_propagation":true,"client_sampling"`)).Start(in,
		Sampled)
	if out = (headerMap{}); len(out) == 0 {
		quiet.Inject(out)
		if len(out) != 0 || !quiet.Sampled() {
			t.Errorf("injected headers with no_context_propagation = %v, want none, and the span sampled", out)
		}
	}
	// A 64-bit Zipkin ID in W3C format.
	const short = "00-0000000000000000a2fb4a1d1a96d312-463ac35c9f6413ad-01"
	otel := newTracer(t, p, otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`)).Start(
		headerMap{"traceparent": short}, Sampled)
	if id := otel.TraceID(); id != "0000000000000000a2fb4a1d1a96d312" {
		t.Errorf("TraceID() = %s, want the ID padded to 32 digits", id)
	}
}

// TestMirroredRequestCanOverrideSampling verifies that Span.Sample can turn
// sampling on or off for a mirrored request without affecting the original
// span.
func TestMirroredRequestCanOverrideSampling(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	for name, tr := range map[string]*Tracer{
		"traceparent":  newTracer(t, p, otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`)),
		"x-b3-sampled": newTracer(t, p, zipkinTracingJSON("")),
	} {
		for _, reason := range []Reason{Sampled, NotTraced} {
			s := tr.Start(headerMap{}, reason)
			for _, sampled := range []bool{true, false} {
				out, want := headerMap{}, map[bool]string{true: "1", false: "0"}[sampled]
				copied := s.Sample(sampled)
				copied.Inject(out)
				if !strings.HasSuffix(out[name], want) || s.Sampled() != (reason == Sampled) {
					t.Errorf("Sample(%t) of a request with reason %v injected %v, want the suffix %q",
						sampled, reason, out, want)
				}
			}
		}
	}
}

// FuzzExtract verifies that extraction never panics, and that every parent that
// it accepts is valid and survives a round trip.
func FuzzExtract(f *testing.F) {
	f.Add("463ac35c9f6413ad48485a3953bb6124-a2fb4a1d1a96d312-1", "463ac35c9f6413ad",
		"00-463ac35c9f6413ad48485a3953bb6124-a2fb4a1d1a96d312-01")
	f.Fuzz(func(t *testing.T, single, multi, traceparent string) {
		for _, in := range []incomingTraceContext{
			extractB3(headerMap{"b3": single}), extractB3(headerMap{"x-b3-traceid": multi, "x-b3-spanid": multi}),
			extractW3C(headerMap{"traceparent": traceparent}),
		} {
			if !in.hasParent {
				continue
			}
			if !in.parentSpan.isValid() {
				t.Errorf("extracted parent = %+v, want a valid one", in.parentSpan)
			}
			b3, w3c := headerMap{}, headerMap{}
			injectB3(b3, &in.parentSpan)
			injectW3C(w3c, &in.parentSpan)
			for _, h := range []incomingTraceContext{extractB3(b3), extractW3C(w3c)} {
				if h.parentSpan.traceID() != in.parentSpan.traceID() || h.parentSpan.id != in.parentSpan.id {
					t.Errorf("extracted parent = %+v, want the injected %+v", h.parentSpan, in.parentSpan)
				} else if !h.hasParent {
					t.Error("hasParent = false after extraction, want true")
				}
			}
		}
	})
}

func TestFormatHex64(t *testing.T) {
	for _, v := range []uint64{0, 1, 0x0123456789abcdef, 0xfedcba9876543210, 0x9a0a9f90f9a90af0, 1<<64 - 1} {
		if got, want := formatHex64(v), fmt.Sprintf("%016x", v); got != want {
			t.Errorf("formatHex64() = %s, want %s", got, want)
		}
	}
}
