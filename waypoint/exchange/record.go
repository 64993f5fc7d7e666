package exchange

import (
	"cmp"
	"net/http"
	"strconv"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/tracing"
	"github.com/gowaypoint/gowaypoint/waypoint/diagnosis"
	"github.com/gowaypoint/gowaypoint/waypoint/filter"
	"github.com/gowaypoint/gowaypoint/waypoint/header"
	"github.com/gowaypoint/gowaypoint/waypoint/message"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/types/known/structpb"
)

// recordRequest begins the record with what the connection and the request's head say.
func (e *exchange) recordRequest() {
	r, conn := &e.rec, e.x.Conn // field by field: release has emptied the Record, and it is too large to be copied
	r.Start = e.start
	r.Protocol = telemetry.Protocol(e.downstream.Version().String())
	r.GRPC = e.grpc
	r.RequestHeaders = (*joinedHeaders)(&e.req)
	conn.FillRecord(r)
	r.FilterChain = e.chain.Name
	r.Wanted = e.http.LogDetails
	conn.RecordTunnelStart(r)
	r.Metadata = (*logMetadata)(e)
	r.FilterState = (*logFilterState)(e)
	r.WireBytesReceived, r.HeaderBytesReceived = receivedHeaderSize(&e.req, e.downstream.Version())
	if e.noBody {
		r.Timing.DownstreamLastRx = telemetry.At(0)
	}
}

// noteAnswer notes when the endpoint's answer came and what its head took.
func (e *exchange) recordResponseHeaders(h *message.Head, since time.Duration, end bool) {
	r := &e.rec
	r.Timing.UpstreamFirstRx = telemetry.At(since)
	if end {
		r.Timing.UpstreamLastRx = r.Timing.UpstreamFirstRx
	}
	wire, head := receivedHeaderSize(h, e.lease.Stream.Version())
	r.UpstreamWireBytesReceived += wire
	r.UpstreamHeaderBytesReceived += head
}

// noteEnd notes that all of the endpoint's answer has come, with its trailers; nil: there are none.
func (e *exchange) recordResponseEnd(trailer *header.Fields) {
	e.rec.Timing.UpstreamLastRx = telemetry.At(e.elapsed())
	if trailer == nil {
		return
	}
	e.recordGRPCStatus(trailer)
	if !e.loadNoted {
		e.lease.Host.RecordLoadReport(trailer)
	}
	e.rec.UpstreamHeaderBytesReceived += namesAndValuesSize(trailer)
}

// noteGRPC notes the status of a gRPC answer, from its head or its trailers.
func (e *exchange) recordGRPCStatus(f *header.Fields) {
	if !e.rec.GRPC || !f.Has(header.GRPCStatus) {
		return
	}
	status := f.Value(header.GRPCStatus)
	if status == "" {
		return // in the head of most answers; ParseUint would make an error each time
	}
	code, err := strconv.ParseUint(status, 10, 30)
	if err != nil {
		e.rec.GRPCStatus = telemetry.MalformedGRPC
		return
	}
	e.rec.GRPCStatus = telemetry.GRPC(uint32(code))
	e.rec.GRPCMessage = f.Value(header.GRPCMessage)
}

// finish completes the record and hands it to the filters that report, to the access logs and to the span.
func (e *exchange) finish() {
	r := &e.rec
	if e.body.detached != nil {
		e.body.closeDetached()
	}
	if e.hasClientAborted() && !e.responseComplete {
		e.recordDownstreamReset()
	}
	if !e.forwarding && (r.ResponseCode != 0 || e.hasClientAborted()) && e.chain.ConfigErr == nil {
		// Answered by a filter, or given up before one did. Envoy has routed by then, so route, cluster and service are in its records of denied requests.
		e.recordDestination(e.matchRoute())
	}
	duration := cmp.Or(e.responseDuration, time.Since(r.Start))
	r.Duration = telemetry.Took(duration)
	if e.headersSent {
		r.Timing.DownstreamLastTx = telemetry.At(duration)
	}
	if sent := e.requestDuration(); sent > 0 { // the client's body ends as the endpoint's does: it is passed on at once
		if r.Timing.UpstreamFirstTx != 0 { // else there was nobody to send it to
			r.Timing.UpstreamLastTx = telemetry.At(sent)
		}
		if r.Timing.DownstreamLastRx == 0 {
			r.Timing.DownstreamLastRx = telemetry.At(sent)
		}
	}
	if r.UpstreamWireBytesSent > 0 {
		r.UpstreamWireBytesSent += uint64(int64(r.BytesReceived) + e.body.sizeDelta)
	}
	r.Method, r.Scheme, r.Authority, r.Path = e.req.Method, e.req.Scheme, e.req.Authority, e.req.Path
	r.WireBytesReceived += r.BytesReceived
	r.WireBytesSent += r.BytesSent
	if e.hasFailed() {
		e.diagnose()
	} else if diagnosis.IsAmbiguousStatus(r.ResponseCode) && r.FromApplication() {
		e.env.FailureLog.NoteApplicationResponse(&diagnosis.Case{Record: r, Route: e.route, Cluster: e.cluster})
	}
	// All of them: a filter that reports (istio.stats) counts requests that an earlier filter has answered, too.
	for i := range e.http.Filters {
		if f := e.http.Filters[i].Finisher; f != nil {
			f.Finish(&e.x)
		}
	}
	for _, l := range e.http.AccessLogs {
		l.Log(r)
	}
	if r.Method != http.MethodConnect {
		e.env.History.Observe(&e.chain.History, r)
		if e.env.RouteMetrics.On() {
			e.env.RouteMetrics.Observe(r)
		}
		e.env.Tap.Observe(r)
	}
	if e.span.Sampled() {
		operation := e.operation
		if operation == "" && e.route != nil {
			operation = e.route.Operation
		}
		e.span.Finish(r, operation)
	}
}

// receivedSize is sentSize of a head that came: of its fields Envoy counts one byte of each line end only.
func receivedHeaderSize(h *message.Head, v message.Version) (all, fields uint64) {
	all, fields = sentHeaderSize(h, v)
	if v != message.HTTP2 {
		fields -= uint64(h.Fields.Len())
		if h.Authority != "" {
			fields--
		}
	}
	return all, fields
}

// sentSize is what a head took on the wire, and what its fields did of it. In HTTP/2 it is names and values, pseudo-headers included:
// HPACK makes that smaller, which Envoy counts for all but its decompressed sizes.
func sentHeaderSize(h *message.Head, v message.Version) (all, fields uint64) {
	if v == message.HTTP2 {
		n := namesAndValuesSize(&h.Fields)
		for _, pseudo := range [...][2]string{
			{":authority", h.Authority}, {":path", h.Path}, {":method", h.Method}, {":scheme", h.Scheme},
		} {
			if pseudo[1] != "" {
				n += uint64(len(pseudo[0]) + len(pseudo[1]))
			}
		}
		if h.Status != 0 {
			n += uint64(len(":status200"))
		}
		return n, n
	}
	if h.Authority != "" {
		fields = uint64(len("host: \r\n") + len(h.Authority))
	}
	for i := range h.Fields.All() {
		f := h.Fields.At(i)
		fields += uint64(len(f.Name) + len(f.Value) + len(": \r\n"))
	}
	line := len("HTTP/1.1  \r\n\r\n")
	if h.Status != 0 {
		line += len("200") + len(http.StatusText(h.Status))
	} else {
		line += len(h.Method) + len(h.Path)
	}
	return fields + uint64(line), fields
}

// fieldSize is telemetry.HeaderSize for those who are asked at each request: it calls nobody back, and so allocates nothing.
func namesAndValuesSize(f *header.Fields) uint64 {
	n := 0
	for i := range f.All() {
		l := f.At(i)
		n += len(l.Name) + len(l.Value)
	}
	return uint64(n) //nolint:gosec // of lengths
}

// failed tells whether there is something to diagnose.
func (e *exchange) hasFailed() bool {
	return e.cold != nil && e.cold.status != 0 || !e.responseComplete ||
		e.rec.ResponseCode >= http.StatusInternalServerError || e.rec.GRPCStatus > 1
}

// metadata is what %METADATA(…)% and %DYNAMIC_METADATA(…)% see of an exchange.
type logMetadata exchange

func (m *logMetadata) Lookup(source telemetry.MetadataSource, namespace string, path []string) *structpb.Value {
	var from *corev3.Metadata
	switch source {
	case telemetry.MetadataRequest:
		return m.x.Metadata.Get(namespace, path...)
	case telemetry.MetadataRoute:
		if m.route != nil {
			from = m.route.Metadata
		}
	case telemetry.MetadataVirtualHost:
		if m.route != nil && m.route.VirtualHost != nil {
			from = m.route.VirtualHost.Metadata
		}
	case telemetry.MetadataCluster:
		if m.cluster != nil {
			from = m.cluster.Config().Metadata
		}
	case telemetry.MetadataUpstreamHost:
		if m.lease.Host != nil {
			from = m.lease.Host.Endpoint().Metadata
		}
	}
	s := from.GetFilterMetadata()[namespace]
	if s == nil {
		return nil
	}
	return filter.Walk(s, path)
}

// Namespaces implements telemetry.MetadataNamespaces.
func (m *logMetadata) Namespaces(yield func(string, *structpb.Struct) bool) {
	m.x.Metadata.Namespaces(yield)
}

// joined is a head as telemetry sees it: several lines of one name are one value, as in Envoy's expressions and filters of logs.
type joinedHeaders message.Head

func (j *joinedHeaders) Get(name string) (string, bool) { return (*message.Head)(j).Joined(name) }

// First implements telemetry.FirstLine.
func (j *joinedHeaders) First(name string) (string, bool) { return (*message.Head)(j).Nth(name, 0) }

// FindHeader is format.Options.Find for the heads that records of this package have: a name that is well known is looked up once and
// not for each line of a log.
func FindHeader(name string) func(telemetry.Headers) (string, bool) {
	id := header.Lookup(name)
	switch id {
	case header.Other, header.Host, header.Connection, header.Upgrade: // see message.Head.Nth
		return nil
	}
	return func(h telemetry.Headers) (string, bool) {
		if j, ok := h.(*joinedHeaders); ok {
			return j.Fields.First(id)
		}
		return telemetry.First(h, name)
	}
}

// Lines implements telemetry.HeaderLines: pseudo-headers first.
func (j *joinedHeaders) Lines(yield func(name, value string) bool) {
	pseudo := [...][2]string{
		{":authority", j.Authority}, {":path", j.Path}, {":method", j.Method}, {":scheme", j.Scheme}, {":status", ""},
	}
	if j.Status != 0 {
		pseudo[4][1] = strconv.Itoa(j.Status)
	}
	for _, p := range pseudo {
		if p[1] != "" && !yield(p[0], p[1]) {
			return
		}
	}
	j.Fields.Lines(yield)
}

// state is what %FILTER_STATE(…)% sees of an exchange.
type logFilterState exchange

func (s *logFilterState) Plain(key string) (string, bool)     { return s.x.FilterState(key) }
func (s *logFilterState) Field(string, string) (string, bool) { return "", false }

// tracingHeaders say something of tracing in a request.
var tracingHeaderSet = header.NewIDSet(header.XEnvoyForceTrace, header.XClientTraceID, header.B3, header.XB3TraceID,
	header.XB3SpanID,
	header.XB3ParentSpanID, header.XB3Sampled, header.XB3Flags, header.Traceparent, header.Tracestate)

// startSpan decides about the trace, writes the decision into the request id, and begins the span.
func (e *exchange) startSpan() {
	t := e.http.Tracer
	id := e.req.Fields.Value(header.XRequestID)
	var incoming telemetry.Headers // nil: nothing about tracing. One look at the lines instead of one for each of ten names
	if e.req.Fields.HasAny(tracingHeaderSet) {
		incoming = (*traceCarrier)(&e.req)
	}
	marked, reason := t.Decide(incoming, id)
	if marked != id && id != "" {
		e.req.Fields.Set(header.XRequestID, marked)
	}
	e.span = t.Start(incoming, reason)
	e.rec.TraceID, e.rec.SpanID = e.span.TraceID(), e.span.SpanID()
	if e.span.Sampled() {
		e.rec.Sampled = true
		e.rec.Wanted |= telemetry.WantPolicyTime // but not WantReasons: at one request in a hundred they would cost 3 % of all
	}
}

// carrier is a request's head as the tracer writes to it.
type traceCarrier message.Head

// Get is the first line of that name, as it is Envoy's; a tracestate is one list, on however many lines.
func (c *traceCarrier) Get(name string) (string, bool) {
	if name == "tracestate" {
		return (*joinedHeaders)(c).Get(name)
	}
	return (*message.Head)(c).Get(name)
}

func (c *traceCarrier) Set(h tracing.Header, value string) { c.Fields.Set(traceHeaderIDs[h], value) }
func (c *traceCarrier) Del(h tracing.Header)               { c.Fields.Del(traceHeaderIDs[h]) }

var traceHeaderIDs = [...]header.ID{
	tracing.B3: header.B3, tracing.B3TraceID: header.XB3TraceID, tracing.B3SpanID: header.XB3SpanID,
	tracing.B3ParentSpanID: header.XB3ParentSpanID,
	tracing.B3Sampled:      header.XB3Sampled, tracing.Traceparent: header.Traceparent,
	tracing.Tracestate: header.Tracestate,
}
