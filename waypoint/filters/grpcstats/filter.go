// Package grpcstats implements Envoy's gRPC statistics filter, which counts the
// messages of gRPC calls.
//
// The filter follows the frames in request and response bodies, each of which
// has a flag byte, a four-byte length and the message. It counts a message at
// its first byte and does not buffer it.
//
// The filter is configured by
// envoy.extensions.filters.http.grpc_stats.v3.FilterConfig. It counts nothing
// unless emit_filter_state is set, because the counts would be unused. No
// setting makes the proxy fail closed. Per-method counters (cluster.*.grpc.*)
// are not supported, so the proxy reports and ignores stats_for_all_methods,
// individual_method_stats_allowlist, enable_upstream_stats and
// replace_dots_in_grpc_service_name.
//
// The counts are in [filter.Exchange.GRPCMessages] while the request is in
// flight, and in Record.RequestMessages and Record.ResponseMessages when it has
// finished. They feed the metrics istio_request_messages_total and
// istio_response_messages_total.
package grpcstats

import (
	"encoding/binary"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/wire/header"

	grpcstatsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
)

// NewHTTPCompiler returns the compiler that builds the grpc_stats HTTP filter
// from its xDS configuration.
func NewHTTPCompiler() filter.ConfigCompiler[filter.HTTPFilter] {
	return filter.NewCompiler(
		func(name filter.Named, c *grpcstatsv3.FilterConfig) (filter.HTTPFilter, error) {
			f := &httpFilter{Named: name}
			for _, field := range []struct {
				name  string
				isSet bool
			}{
				{"stats_for_all_methods", c.GetStatsForAllMethods().GetValue()},
				{"individual_method_stats_allowlist", c.GetIndividualMethodStatsAllowlist() != nil},
				{"enable_upstream_stats", c.GetEnableUpstreamStats()},
				{"replace_dots_in_grpc_service_name", c.GetReplaceDotsInGrpcServiceName()},
			} {
				if field.isSet {
					f.ConfigWarningList = append(f.ConfigWarningList,
						field.name+": per-method gRPC counters are not supported")
				}
			}
			if !c.GetEmitFilterState() {
				// The counts would be unused.
				return &filter.Noop{Named: name, ConfigWarningList: f.ConfigWarningList}, nil
			}
			return f, nil
		})
}

type httpFilter struct {
	filter.Named
	filter.ConfigWarningList
}

// A callState holds the message counts and parser state of one gRPC call. Each
// direction is used by a separate goroutine.
type callState struct {
	messageCounts                 filter.GRPCMessageCounts
	requestFrames, responseFrames frameCounter
}

var callStatePool = sync.Pool{New: func() any {
	c := &callState{}
	c.requestFrames.grpcMessageCount = &c.messageCounts.Requests
	c.responseFrames.grpcMessageCount = &c.messageCounts.Responses
	return c
}}

// Request starts counting messages if the request is a gRPC call.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if x.Record.GRPC {
		c := callStatePool.Get().(*callState)
		x.GRPCMessages = &c.messageCounts
		x.SetPrivateData(f, c)
		x.AddBodyFilter(&c.requestFrames)
	}
	return filter.Continue
}

// Response starts counting response messages if the response has a gRPC content
// type. Other responses, such as an intermediary's error page, are not counted.
func (f *httpFilter) Response(x *filter.Exchange) {
	c, ok := x.PrivateData(f).(*callState)
	if ok && strings.HasPrefix(x.Response.Fields.Value(header.ContentType), "application/grpc") {
		x.AddBodyFilter(&c.responseFrames)
	}
}

// Finish writes the final message counts to the request's telemetry record and
// recycles the call's state.
func (f *httpFilter) Finish(x *filter.Exchange) {
	c, ok := x.PrivateData(f).(*callState)
	if !ok {
		return
	}
	x.Record.RequestMessages = c.messageCounts.Requests.Load()
	x.Record.ResponseMessages = c.messageCounts.Responses.Load()
	x.SetPrivateData(f, nil)
	x.GRPCMessages = nil
	c.messageCounts.ReuseGeneration.Add(1)
	c.messageCounts.Requests.Store(0)
	c.messageCounts.Responses.Store(0)
	c.requestFrames.reset()
	c.responseFrames.reset()
	callStatePool.Put(c)
}

// A frameCounter is a [filter.BodyFilter] that counts the gRPC frames that
// start in a body.
type frameCounter struct {
	grpcMessageCount *atomic.Uint64
	framePrefix      [5]byte
	prefixLen        int // bytes received of the frame prefix
	remaining        uint32
}

func (f *frameCounter) reset() {
	f.prefixLen = 0
	f.remaining = 0
}

// Data counts the frames that start in body and returns body unchanged.
func (f *frameCounter) Data(body []byte, _ *header.Fields) ([]byte, error) {
	begun := uint64(0)
	for p := body; len(p) > 0; {
		if f.remaining > 0 {
			n := min(uint32(min(len(p), 1<<30)), f.remaining)
			f.remaining -= n
			p = p[n:]
			continue
		}
		if f.prefixLen == 0 {
			begun++
		}
		n := copy(f.framePrefix[f.prefixLen:], p)
		f.prefixLen += n
		p = p[n:]
		if f.prefixLen == len(f.framePrefix) {
			f.remaining = binary.BigEndian.Uint32(f.framePrefix[1:])
			f.prefixLen = 0
		}
	}
	if begun > 0 {
		f.grpcMessageCount.Add(begun)
	}
	return body, nil
}
