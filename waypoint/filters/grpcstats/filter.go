// Package grpcstats counts gRPC messages.
//
// What it does: follows the frames of gRPC requests and of their answers (a flag byte, four bytes of length, the message) and
// counts them as they begin, without holding any of them.
//
// Configured by: envoy.extensions.filters.http.grpc_stats.v3.FilterConfig (emit_filter_state: without it nothing is counted,
// since nobody would see it). Refuses: nothing. Notes: stats_for_all_methods, individual_method_stats_allowlist,
// enable_upstream_stats and replace_dots_in_grpc_service_name, which ask for counters per method (cluster.*.grpc.*).
//
// Writes: Exchange.Messages while the request lasts, Record.RequestMessages and ResponseMessages at its end. Istio's metrics
// istio_request_messages_total and istio_response_messages_total are made of these.
//
// It is part of the proxy's inside, which may change with any release: see docs/reference/compatibility.md.
package grpcstats

import (
	"encoding/binary"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"

	grpcstatsv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/http/grpc_stats/v3"
)

// HTTP returns the compiler.
func HTTP() filter.Compiler[filter.HTTP] {
	return filter.NewCompiler(func(name filter.Named, c *grpcstatsv3.FilterConfig) (filter.HTTP, error) {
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
				f.NoteList = append(f.NoteList, field.name+": per-method gRPC counters are not supported")
			}
		}
		if !c.GetEmitFilterState() {
			return &filter.Noop{Named: name, NoteList: f.NoteList}, nil // its counts would go nowhere, so it does not see bodies
		}
		return f, nil
	})
}

type httpFilter struct {
	filter.Named
	filter.NoteList
}

// counter is the state of one request. The two directions belong to a goroutine each.
type callState struct {
	messages          filter.MessageCounts
	request, response frameCounter
}

var callStatePool = sync.Pool{New: func() any {
	c := &callState{}
	c.request.begun, c.response.begun = &c.messages.Requests, &c.messages.Responses
	return c
}}

// Request begins to count if the request is gRPC: its messages, and with Response those of the answer.
func (f *httpFilter) Request(x *filter.Exchange) filter.Action {
	if x.Record.GRPC {
		c := callStatePool.Get().(*callState)
		x.GRPCMessages = &c.messages
		x.SetLocal(f, c)
		x.AddBodyFilter(&c.request)
	}
	return filter.Continue
}

// Response counts only what is gRPC: the answer may be an error page of a server in between.
func (f *httpFilter) Response(x *filter.Exchange) {
	if c, ok := x.Local(f).(*callState); ok &&
		strings.HasPrefix(x.Response.Fields.Value(header.ContentType), "application/grpc") {
		x.AddBodyFilter(&c.response)
	}
}

// Finish writes the totals.
func (f *httpFilter) Finish(x *filter.Exchange) {
	c, ok := x.Local(f).(*callState)
	if !ok {
		return
	}
	x.Record.RequestMessages, x.Record.ResponseMessages = c.messages.Requests.Load(), c.messages.Responses.Load()
	x.SetLocal(f, nil)
	x.GRPCMessages = nil
	c.messages.Generation.Add(1)
	c.messages.Requests.Store(0)
	c.messages.Responses.Store(0)
	c.request.reset()
	c.response.reset()
	callStatePool.Put(c)
}

// frames is a [filter.Body] that counts the gRPC frames that begin in it.
type frameCounter struct {
	begun     *atomic.Uint64
	head      [5]byte
	prefixLen int    // bytes of head
	remaining uint32 // bytes of the message still to come
}

func (f *frameCounter) reset() { f.prefixLen, f.remaining = 0, 0 }

// Data counts, and changes nothing.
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
		n := copy(f.head[f.prefixLen:], p)
		f.prefixLen += n
		p = p[n:]
		if f.prefixLen == len(f.head) {
			f.remaining, f.prefixLen = binary.BigEndian.Uint32(f.head[1:]), 0
		}
	}
	if begun > 0 {
		f.begun.Add(begun)
	}
	return body, nil
}
