package tracing

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestGRPCStatusTags verifies that a response's grpc-status is added to the
// span for any kind of client, whether gRPC, gRPC-Web or a browser. The value
// in the trailers takes precedence, and codes that Envoy attributes to the
// server mark the span as an error.
func TestGRPCStatusTags(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	tr := newTracer(t, p, zipkinTracingJSON(""))
	for _, c := range []struct {
		head, trailer         headerMap
		status, message, fail string
	}{
		{head: headerMap{"content-type": "application/json"}},
		{
			head:    headerMap{"grpc-status": "13", "grpc-message": "so it is"},
			status:  "13",
			message: "so it is",
			fail:    "true",
		},
		{head: headerMap{"grpc-status": "0"}, trailer: headerMap{"grpc-status": "5"}, status: "5"},
		{head: headerMap{"grpc-status": "2"}, trailer: headerMap{"checksum": "1"}, status: "2", fail: "true"},
		{head: headerMap{"grpc-status": "odd"}, status: "odd"},
		{head: headerMap{"grpc-status": "8"}, status: "8", fail: "by its tag alone"},
	} {
		r := sampleTelemetryRecord()
		r.ResponseHeaders = c.head
		if c.trailer != nil {
			r.ResponseTrailers = c.trailer
		}
		got := map[string]string{}
		tags, failed := tr.buildTags(r)
		for _, tag := range tags {
			got[tag.name] = tag.value
		}
		name := fmt.Sprintf("headers %v, trailers %v", c.head, c.trailer)
		if got["grpc.status_code"] != c.status {
			t.Errorf("%s: grpc.status_code = %q, want %q", name, got["grpc.status_code"], c.status)
		}
		if got["grpc.message"] != c.message {
			t.Errorf("%s: grpc.message = %q, want %q", name, got["grpc.message"], c.message)
		}
		if want := c.fail != ""; (got["error"] == "true") != want {
			t.Errorf("%s: error tag = %q, want it set = %t", name, got["error"], want)
		}
		if want := c.fail == "true"; failed != want {
			t.Errorf("%s: failed = %t, want %t", name, failed, want)
		}
	}
}

// TestClientDisconnectIsNotServerFailure verifies that, as in Envoy, a request
// whose client disconnected before the response gets the "error" tag but not
// the error status.
func TestClientDisconnectIsNotServerFailure(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	r := sampleTelemetryRecord()
	r.ResponseCode = 0
	tags, failed := newTracer(t, p, zipkinTracingJSON("")).buildTags(r)
	if failed || !slices.ContainsFunc(tags, func(t spanTag) bool { return t.name == "error" && t.value == "true" }) {
		t.Errorf("buildTags(): failed %t, tags %v, want not failed, with the tag error=true", failed, tags)
	}
}

// TestInvalidUTF8SpanNameIsSanitized verifies that a span name with invalid
// UTF-8 from a client does not cause the rest of its batch to be lost.
func TestInvalidUTF8SpanNameIsSanitized(t *testing.T) {
	addr, recv := serveOTLP(t)
	p := newSingleBatchProvider(addr)
	tr := newTracer(t, p, strings.Replace(otelTracingJSON(`"grpc_service":{"envoy_grpc":{"cluster_name":"c"}}`), "{",
		`{"operation":"to %REQ(X-USER)%",`, 1))
	for _, user := range []string{"alice", "b\xffb"} {
		r := sampleTelemetryRecord()
		r.RequestHeaders = headerMap{"x-user": user}
		s := tr.Start(headerMap{}, Sampled)
		s.Finish(r, "")
	}
	closeProvider(t, p)
	if c := p.Counts(); c != (Counts{Sent: 2}) {
		t.Fatalf("Counts() = %+v, want 2 sent", c)
	}
	spans := (<-recv.requests).ResourceSpans[0].ScopeSpans[0].Spans
	if spans[0].Name != "to alice" || spans[1].Name != "to b\uFFFDb" {
		t.Errorf(`span names = %q and %q, want "to alice" and a replacement character in the second`,
			spans[0].Name, spans[1].Name)
	}
}

// The exporters do not remove repeated names.
func TestTagNamesAreUnique(t *testing.T) {
	p := NewProvider(testOptions(unreachableCollectorDialer))
	defer closeProvider(t, p)
	r := sampleTelemetryRecord()
	r.GRPC = true
	r.ResponseCode = 503
	r.ResponseHeaders = headerMap{"grpc-status": "13", "grpc-message": "failed"}
	standard, _ := newTracer(t, p, `{}`).buildTags(r)
	var custom []string
	for _, tag := range slices.Repeat(standard, 2) {
		custom = append(custom, fmt.Sprintf(`{"tag":%q,"literal":{"value":"custom"}}`, tag.name))
	}
	tags, _ := newTracer(t, p, `{"custom_tags":[`+strings.Join(custom, ",")+`]}`).buildTags(r)
	counts := map[string]int{}
	for _, tag := range tags {
		counts[tag.name]++
	}
	for _, tag := range standard {
		if n := counts[tag.name]; n != 1 {
			t.Errorf("tag %s appears %d times, want once", tag.name, n)
		}
	}
}
