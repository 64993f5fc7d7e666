package tracing

import (
	"fmt"
	"net/netip"
	"runtime"
	"strings"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	hcmv3 "github.com/envoyproxy/go-control-plane/envoy/extensions/filters/network/http_connection_manager/v3"
	tracingv3 "github.com/envoyproxy/go-control-plane/envoy/type/tracing/v3"
	typev3 "github.com/envoyproxy/go-control-plane/envoy/type/v3"

	"github.com/gowaypoint/gowaypoint/telemetry"
	"github.com/gowaypoint/gowaypoint/telemetry/customtag"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
)

// propagation is the header format of a provider.
type propagationFormat uint8

const (
	propagateNone propagationFormat = iota
	propagateB3
	propagateB3AndW3C
	propagateW3C
)

// Tracer traces the requests of one HTTP connection manager. It is immutable and may be used by any number of goroutines;
// nil decides nothing and makes no spans.
type Tracer struct {
	provider *Provider
	exporter *sharedExporter // nil: no provider is configured

	clientSampling, randomSampling, overallSampling uint64 // out of 10,000
	requestID                                       RequestIDConfig
	maxPathLength                                   int
	operation                                       *format.Format
	customTags                                      []customtag.Tag

	propagation       propagationFormat
	noPropagation     bool
	verbose           bool
	traceID128Bit     bool // 128-bit trace ids
	timestampTraceIDs bool // trace ids begin with the time
	sharedSpanContext bool

	rootsPerMinute uint32 // 0: any number
}

// Tracer compiles HttpConnectionManager.tracing; nil gives a nil Tracer. The request id configuration is the one of the same
// connection manager. unhonoured names the fields whose effect is missing. The error names a provider that is not supported,
// without which the tracer still decides for those behind us, or a field that is wrong. Either is also told to the log. Exporters with equal configuration are one, which ends when no tracer
// that uses it can be reached any more: a request that outlives its configuration still has its span.
func (p *Provider) Tracer(
	c *hcmv3.HttpConnectionManager_Tracing, id RequestIDConfig,
) (t *Tracer, unsupported []string, err error) {
	if c == nil {
		return nil, nil, nil
	}
	report := func(f string, args ...any) { unsupported = append(unsupported, "tracing."+fmt.Sprintf(f, args...)) }
	t = &Tracer{
		provider: p, requestID: id,
		clientSampling: toBasisPoints(c.GetClientSampling()), randomSampling: toBasisPoints(c.GetRandomSampling()),
		overallSampling: toBasisPoints(c.GetOverallSampling()),
		maxPathLength:   256, noPropagation: c.GetNoContextPropagation(), verbose: c.GetVerbose(), // 256: Envoy's default
	}
	if v := c.GetMaxPathTagLength(); v != nil {
		t.maxPathLength = int(v.GetValue())
	}
	if c.GetSpawnUpstreamSpan().GetValue() {
		report("spawn_upstream_span: ignored; only one span is created per request")
	}
	if c.GetUpstreamOperation() != "" {
		report("upstream_operation: ignored; only one span is created per request")
	}
	o := p.opts.Format
	o.OmitEmpty = true
	if op := c.GetOperation(); op != "" {
		if t.operation, err = format.Compile(op, o); err != nil {
			return nil, unsupported, fmt.Errorf("tracing.operation: %w", err)
		}
	}
	named := map[string]bool{}
	for _, tag := range c.GetCustomTags() {
		if named[tag.GetTag()] { // the first one counts, as in Envoy
			continue
		}
		named[tag.GetTag()] = true
		one, err := customtag.Compile([]*tracingv3.CustomTag{tag}, o, report)
		if err != nil { // a span without a tag is better than none
			report("%v", err)
		}
		t.customTags = append(t.customTags, one...)
	}
	if provider := c.GetProvider(); provider != nil {
		if err = t.setProvider(provider, report); err != nil {
			p.warnUnsupported(provider, "tracing is disabled because its configuration is not supported", err.Error())
			return t, unsupported, fmt.Errorf("tracing.provider %s: %w", provider.GetName(), err)
		}
		runtime.AddCleanup(t, p.releaseExporter, t.exporter)
		if len(unsupported) > 0 {
			p.warnUnsupported(provider, "tracing is enabled, but some of its settings are not supported",
				strings.Join(unsupported, "; "))
		}
	}
	return t, unsupported, nil
}

func (t *Tracer) setProvider(c *tracev3.Tracing_Http, report func(string, ...any)) error {
	config := c.GetTypedConfig()
	switch {
	case config.MessageIs((*tracev3.ZipkinConfig)(nil)):
		z := &tracev3.ZipkinConfig{}
		if err := config.UnmarshalTo(z); err != nil {
			return err
		}
		t.propagation = propagateB3
		if z.GetTraceContextOption() == tracev3.ZipkinConfig_USE_B3_WITH_W3C_PROPAGATION {
			t.propagation = propagateB3AndW3C
		}
		t.traceID128Bit, t.timestampTraceIDs = z.GetTraceId_128Bit(), z.GetTimestampTraceIds()
		t.sharedSpanContext = z.GetSharedSpanContext() == nil || z.GetSharedSpanContext().GetValue() // Envoy's default is true
		if z.GetSplitSpansForRequest() {
			report("provider %s.split_spans_for_request: ignored; only one span is created per request", c.GetName())
		}
		var err error
		t.exporter, err = t.provider.acquireExporter(c, func() (*exporter, error) {
			return newZipkinExporter(z, &t.provider.opts)
		})
		return err
	case config.MessageIs((*tracev3.OpenTelemetryConfig)(nil)):
		o := &tracev3.OpenTelemetryConfig{}
		if err := config.UnmarshalTo(o); err != nil {
			return err
		}
		t.propagation, t.traceID128Bit, t.rootsPerMinute = propagateW3C, true, rootSpanLimit(o.GetSampler())
		reportUnsupportedOTel(o, func(f string, args ...any) { report("provider "+c.GetName()+"."+f, args...) })
		var err error
		t.exporter, err = t.provider.acquireExporter(c, func() (*exporter, error) {
			return newOTLPExporter(o, &t.provider.opts)
		})
		return err
	}
	return fmt.Errorf("type %s is not supported; use zipkin or opentelemetry", config.GetTypeUrl())
}

// percent is in hundredths of a percent; absent is everything.
func toBasisPoints(p *typev3.Percent) uint64 {
	if p == nil {
		return 10000
	}
	return uint64(min(max(p.GetValue(), 0), 100) * 100)
}

// Decide says whether and why the request is traced, and returns the request id with that written into it. It is called once
// per request, before filters run, with the id that the request has or was given. Nil headers say nothing of tracing.
func (t *Tracer) Decide(h telemetry.Headers, id string) (string, Reason) {
	if t == nil {
		return id, NotTraced
	}
	if !t.requestID.UseForSampling {
		// Envoy then leaves sampling to the tracer, and the tracers that there are here have no sampler of their own.
		return id, Sampled
	}
	n, ok := samplingValue(id)
	if !ok {
		return id, NotTraced // an id that gives no number: not ours to decide on, as in Envoy
	}
	reason := NotTraced
	if t.requestID.PackReason { // else an id has none, and the digit is chance
		reason = ReasonOf(id)
	}
	if reason == NotTraced {
		switch {
		case hasHeader(h, "x-client-trace-id") && (t.clientSampling == 10000 || randomID()%10000 < t.clientSampling): // dice of its own, as in Envoy
			reason = ClientForced
		case hasHeader(h, "x-envoy-force-trace"):
			reason = ServiceForced
		case n < t.randomSampling:
			reason = Sampled
		}
	}
	switch {
	case n >= t.overallSampling:
		reason = NotTraced
	case reason == NotTraced:
		return id, NotTraced // Envoy writes no reason where there is none
	}
	if t.requestID.PackReason {
		id = WithReason(id, reason)
	}
	return id, reason
}

func hasHeader(h telemetry.Headers, name string) bool {
	if h == nil {
		return false
	}
	_, ok := h.Get(name)
	return ok
}

// Span is the span of one request. The zero Span is none: its methods do nothing.
type Span struct {
	tracer *Tracer
	ctx    spanContext
}

// Start begins the span, as a child of what the request's headers name, if they do; nil headers name nothing. What the caller
// decided about sampling holds; otherwise the reason decides.
func (t *Tracer) Start(h telemetry.Headers, reason Reason) Span {
	if t == nil || t.exporter == nil {
		return Span{}
	}
	var in incomingContext
	if h != nil {
		in = t.extractContext(h)
	}
	s := Span{tracer: t}
	switch {
	case in.hasParent && t.sharedSpanContext:
		s.ctx = in.parent
		s.ctx.sharedWithCaller = true
	case in.hasParent:
		s.ctx = spanContext{
			traceHigh: in.parent.traceHigh, traceLow: in.parent.traceLow, parentID: in.parent.id, id: randomID(),
			traceState: in.parent.traceState,
		}
	default:
		s.ctx = t.newRootContext()
	}
	s.ctx.b3SingleHeader, s.ctx.orphanTraceState = in.b3SingleHeader, in.orphanTraceState
	s.ctx.sampled = reason != NotTraced
	switch {
	case in.sampled != nil:
		s.ctx.sampled = *in.sampled
	case s.ctx.sampled && t.rootsPerMinute > 0:
		s.ctx.parseRootIDs()
		s.ctx.sampled = t.exporter.rootLimiter.shouldSample(t.rootsPerMinute, time.Now(), s.ctx.traceLow)
	}
	if s.ctx.sampled && s.ctx.rootTraceparent != "" {
		s.ctx.parseRootIDs()
	}
	return s
}

func (t *Tracer) extractContext(h telemetry.Headers) incomingContext {
	switch t.propagation {
	case propagateB3, propagateB3AndW3C:
		in := extractB3(h)
		if _, b3 := h.Get("b3"); !in.hasParent && !b3 && t.propagation == propagateB3AndW3C {
			b3Decision := in.sampled
			if in = extractW3C(h); b3Decision != nil { // x-b3-sampled alone decides, and names no parent
				in.sampled = b3Decision
			}
		}
		return in
	case propagateW3C:
		return extractW3C(h)
	}
	return incomingContext{}
}

func (t *Tracer) newRootContext() spanContext {
	if t.traceID128Bit && !t.timestampTraceIDs {
		if t.propagation == propagateW3C {
			return spanContext{rootTraceparent: otelRootIDs.nextID()}
		}
		return spanContext{rootTraceparent: zipkinRootIDs.nextID()}
	}
	c := spanContext{traceLow: randomID()}
	c.id = c.traceLow // as Envoy's Zipkin tracer
	if t.propagation == propagateW3C {
		c.id = randomID()
	}
	if t.traceID128Bit {
		c.traceHigh = randomID()
	}
	if t.timestampTraceIDs {
		stamp := uint64(time.Now().Unix()) << 32
		if t.traceID128Bit {
			c.traceHigh = stamp | c.traceHigh&0xffffffff
		} else {
			c.traceLow = stamp | c.traceLow&0xffffffff
			c.id = c.traceLow
		}
	}
	return c
}

// Inject writes the span into the headers that go upstream, unless the configuration says no_context_propagation.
func (s *Span) Inject(c Carrier) {
	if s.tracer == nil || s.tracer.noPropagation {
		return
	}
	switch s.tracer.propagation {
	case propagateB3, propagateB3AndW3C:
		injectB3(c, &s.ctx)
		if s.tracer.propagation == propagateB3AndW3C {
			injectW3C(c, &s.ctx)
		}
	case propagateW3C:
		injectW3C(c, &s.ctx)
		injectTraceState(c, &s.ctx)
	}
}

// Sample is the span with another decision, for the headers of a copy of the request.
func (s Span) Sample(sampled bool) Span {
	s.ctx.sampled = sampled
	return s
}

// TraceID is the trace's id in hex, for Record.TraceID; empty without a span. OpenTelemetry's has 32 digits even if a Zipkin client has
// begun the trace, with 16: by fewer of them nobody finds it.
func (s *Span) TraceID() string {
	if s.tracer == nil {
		return ""
	}
	id := s.ctx.traceID()
	if s.tracer.propagation == propagateW3C && len(id) == 16 {
		return "0000000000000000" + id
	}
	return id
}

// SpanID is the span's id in hex, for Record.SpanID; empty without a span.
func (s *Span) SpanID() string {
	if s.tracer == nil {
		return ""
	}
	return s.ctx.spanID()
}

// Sampled tells whether Finish will export the span.
func (s *Span) Sampled() bool { return s.tracer != nil && s.ctx.sampled }

// Finish ends the span and queues it for export if it is sampled. operation is the route's decorator operation; empty gives
// Envoy's name for a request that no route names: the host with Zipkin, "ingress" with OpenTelemetry. A health check has no span.
func (s *Span) Finish(r *telemetry.Record, operation string) {
	if !s.Sampled() || r.HealthCheck {
		return
	}
	t := s.tracer
	if t.operation != nil {
		if v, ok := t.operation.Value(r); ok {
			operation = v
		}
	}
	if operation == "" && t.propagation != propagateW3C {
		operation = r.Authority
	}
	operation = firstNonEmpty(operation, "ingress")
	d, _ := r.Duration.Get()
	f := finishedSpan{ctx: s.ctx, name: operation, start: r.Start, duration: max(d, 0)}
	f.tags, f.failed = t.buildTags(r)
	f.events = buildSpanEvents(r, t.verbose)
	if r.HeaderBytesReceived > largeHeaderBytes || r.UpstreamHeaderBytesReceived > largeHeaderBytes {
		f.cloneStrings()
	}
	t.exporter.Put(f)
}

// largeHead is from how many bytes on a head, the request's or the answer's, is not kept for the parts of it that a span shows. Smaller
// ones, of all the spans that may wait, come to some 12 MiB.
const largeHeaderBytes = 4 << 10

// own copies the texts that may be parts of a head: all its headers are parts of one string.
func (f *finishedSpan) cloneStrings() {
	f.name = strings.Clone(f.name)
	f.ctx.traceState = strings.Clone(f.ctx.traceState)
	for i := range f.tags {
		f.tags[i].value = strings.Clone(f.tags[i].value)
	}
}

// finished is a span on its way to an exporter.
type finishedSpan struct {
	ctx      spanContext
	name     string
	start    time.Time
	duration time.Duration
	tags     []spanTag
	failed   bool // the status of an OpenTelemetry span: see tag.fails
	events   []spanEvent
}

// size is the length of the text in it.
func (f finishedSpan) size() int {
	n := len(f.name) + len(f.ctx.traceState)
	for i := range f.tags {
		n += len(f.tags[i].name) + len(f.tags[i].value)
	}
	return n
}

// localEndpoint is how Zipkin names us.
type zipkinEndpoint struct {
	service string
	addr    netip.Addr
}
