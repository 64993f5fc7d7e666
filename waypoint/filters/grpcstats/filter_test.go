package grpcstats_test

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sync"
	"testing"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	. "github.com/gowaypoint/gowaypoint/waypoint/filter/filtertest"
	"github.com/gowaypoint/gowaypoint/waypoint/filters/grpcstats"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/message"

	grpcstatsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
)

func compileFilter(t *testing.T, config string) filter.HTTPFilter {
	t.Helper()
	return MustCompile(t, grpcstats.NewHTTPCompiler(), "envoy.filters.http.grpc_stats",
		ParseJSON(t, &grpcstatsv3.FilterConfig{}, config))
}

// grpcFrames returns gRPC frames with messages of the given sizes.
func grpcFrames(sizes ...int) (b []byte) {
	for _, n := range sizes {
		b = append(b, 0)
		b = binary.BigEndian.AppendUint32(b, uint32(n))
		b = append(b, make([]byte, n)...)
	}
	return b
}

func TestCountsMessagesAcrossChunks(t *testing.T) {
	f := compileFilter(t, `{"emit_filter_state":true,"stats_for_all_methods":false}`)
	if len(Warnings(f)) != 0 {
		t.Errorf("warnings = %q, want none", Warnings(f))
	}
	for _, chunkSize := range []int{1, 2, 4, 5, 6, 7, 100, 1 << 20} {
		x := New("POST", "/s/m", "content-type: application/grpc+proto")
		f.Request(x)
		request, response := grpcFrames(0, 0, 3, 1000, 5), grpcFrames(70000, 0)
		var both sync.WaitGroup // one goroutine per direction, as in the proxy
		toEndpoint, toClient := addedBodyFilters(f, x)
		both.Go(func() { checkBodyPassesUnchanged(t, toEndpoint, request, chunkSize) })
		both.Go(func() { checkBodyPassesUnchanged(t, toClient, response, chunkSize) })
		both.Wait()
		if q, r := x.GRPCMessages.Requests.Load(), x.GRPCMessages.Responses.Load(); q != 5 || r != 2 {
			t.Errorf("chunks of %d: live counts = %d requests and %d responses, want 5 and 2", chunkSize, q, r)
		}
		f.(filter.RequestEndObserver).Finish(x)
		if q, r := x.Record.RequestMessages, x.Record.ResponseMessages; q != 5 || r != 2 {
			t.Errorf("chunks of %d: recorded %d requests and %d responses, want 5 and 2", chunkSize, q, r)
		}
		if x.GRPCMessages != nil || x.PrivateData(f) != nil {
			t.Error("state remains after Finish(), want it cleared")
		}
	}
}

// addedBodyFilters returns the body filters that f has added for the request x,
// and those that it adds for the response.
func addedBodyFilters(f filter.HTTPFilter, x *filter.Exchange) (request, response []filter.BodyFilter) {
	callbacks := GetFakeCallbacks(x)
	request = callbacks.BodyFilters
	callbacks.BodyFilters = nil
	if x.Response == nil {
		x.Response = &message.Head{}
		x.Response.Fields.Set(header.ContentType, "application/grpc")
	}
	f.(filter.ResponseFilter).Response(x)
	response = callbacks.BodyFilters
	callbacks.BodyFilters = nil
	return request, response
}

// checkBodyPassesUnchanged sends data through filters in chunks of n bytes and
// verifies that it is unchanged.
func checkBodyPassesUnchanged(t *testing.T, filters []filter.BodyFilter, data []byte, n int) {
	for p := range slices.Chunk(data, n) {
		for _, b := range filters {
			if out, err := b.Data(p, nil); err != nil || !bytes.Equal(out, p) {
				t.Errorf("Data(%q) = %q, %v, want it unchanged", p, out, err)
			}
		}
	}
}

func TestTruncatedMessageIsCounted(t *testing.T) {
	f := compileFilter(t, `{"emit_filter_state":true}`)
	x := New("POST", "/s/m", "content-type: application/grpc")
	f.Request(x)
	request, _ := addedBodyFilters(f, x)
	checkBodyPassesUnchanged(t, request, grpcFrames(3, 10)[:9], 100)
	f.(filter.RequestEndObserver).Finish(x)
	if x.Record.RequestMessages != 2 {
		t.Errorf("RequestMessages = %d, want 2", x.Record.RequestMessages)
	}
}

// TestNonGRPCResponseIsNotCounted verifies that no messages are counted in an
// HTML page from an upstream that does not use gRPC.
func TestNonGRPCResponseIsNotCounted(t *testing.T) {
	f := compileFilter(t, `{"emit_filter_state":true}`)
	for contentType, want := range map[string]uint64{"text/html": 0, "application/grpc+proto": 1} {
		x := New("POST", "/s/m", "content-type: application/grpc")
		f.Request(x)
		x.Response = &message.Head{}
		x.Response.Fields.Set(header.ContentType, contentType)
		_, response := addedBodyFilters(f, x)
		checkBodyPassesUnchanged(t, response, grpcFrames(3), 100)
		f.(filter.RequestEndObserver).Finish(x)
		if x.Record.ResponseMessages != want {
			t.Errorf("%s: %d messages, want %d", contentType, x.Record.ResponseMessages, want)
		}
	}
}

func TestMessagesCountedOnlyForGRPCWithEmitFilterState(t *testing.T) {
	f := compileFilter(t, `{"emit_filter_state":true}`)
	x := New("POST", "/s/m", "content-type: application/json")
	f.Request(x)
	if request, response := addedBodyFilters(f, x); len(request)+len(response) > 0 {
		t.Error("body filters were added to a non-gRPC request, want none")
	}
	f.(filter.RequestEndObserver).Finish(x)
	if x.Record.RequestMessages != 0 {
		t.Errorf("RequestMessages of a non-gRPC request = %d, want 0", x.Record.RequestMessages)
	}
	f = compileFilter(t, `{"emit_filter_state":false,"stats_for_all_methods":true}`)
	x = New("POST", "/s/m", "content-type: application/grpc")
	f.Request(x)
	if len(GetFakeCallbacks(x).BodyFilters) > 0 || len(Warnings(f)) != 1 {
		t.Errorf("without emit_filter_state: got %d body filters and warnings %q, want 0 and one warning",
			len(GetFakeCallbacks(x).BodyFilters), Warnings(f))
	}
}
