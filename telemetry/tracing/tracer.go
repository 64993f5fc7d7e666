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
type propagation uint8

const (
	propagateNone propagation = iota
	propagateB3
	propagateB3AndW3C
	propagateW3C
)

// Tracer traces the requests of one HTTP connection manager. It is immutable and may be used by any number of goroutines;
// nil decides nothing and makes no spans.
type Tracer struct {
	provider *Provider
	exporter *sharedExporter // nil: no provider is configured

	client, random, overall uint64 // out of 10,000
	requestID               RequestIDConfig
	maxPath                 int
	operation               *format.Format
	tags                    []customtag.Tag

	propagation propagation
	noInject    bool
	verbose     bool
	wide        bool // 128-bit trace ids
	timestamped bool // trace ids begin with the time
	shareSpan   bool

	rootsPerMinute uint32 // 0: any number
}

// Tracer compiles HttpConnectionManager.tracing; nil gives a nil Tracer. The request id configuration is the one of the same
// connection manager. unhonoured names the fields whose effect is missing. The error names a provider that is not supported,
// without which the tracer still decides for those behind us, or a field that is wrong. Either is also told to the log. Exporters with equal configuration are one, which ends when no tracer
// that uses it can be reached any more: a request that outlives its configuration still has its span.
func (p *Provider) Tracer(c *hcmv3.HttpConnectionManager_Tracing, id RequestIDConfig) (t *Tracer, unhonoured []string, err error) {
	if c == nil {
		return nil, nil, nil
	}
	report := func(f string, args ...any) { unhonoured = append(unhonoured, "tracing."+fmt.Sprintf(f, args...)) }
	t = &Tracer{
		provider: p, requestID: id,
		client: percent(c.GetClientSampling()), random: percent(c.GetRandomSampling()), overall: percent(c.GetOverallSampling()),
		maxPath: 256, noInject: c.GetNoContextPropagation(), verbose: c.GetVerbose(), // 256: Envoy's default
	}
	if v := c.GetMaxPathTagLength(); v != nil {
		t.maxPath = int(v.GetValue())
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
			return nil, unhonoured, fmt.Errorf("tracing.operation: %w", err)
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
		t.tags = append(t.tags, one...)
	}
	if provider := c.GetProvider(); provider != nil {
		if err = t.setProvider(provider, report); err != nil {
			p.refused(provider, "tracing is disabled because its configuration is not supported", err.Error())
			return t, unhonoured, fmt.Errorf("tracing.provider %s: %w", provider.GetName(), err)
		}
		runtime.AddCleanup(t, p.release, t.exporter)
		if len(unhonoured) > 0 {
			p.refused(provider, "tracing is enabled, but some of its settings are not supported", strings.Join(unhonoured, "; "))
		}
	}
	return t, unhonoured, nil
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
		t.wide, t.timestamped = z.GetTraceId_128Bit(), z.GetTimestampTraceIds()
		t.shareSpan = z.GetSharedSpanContext() == nil || z.GetSharedSpanContext().GetValue() // Envoy's default is true
		if z.GetSplitSpansForRequest() {
			report("provider %s.split_spans_for_request: ignored; only one span is created per request", c.GetName())
		}
		var err error
		t.exporter, err = t.provider.acquire(c, func() (*exporter, error) { return newZipkin(z, &t.provider.opts) })
		return err
	case config.MessageIs((*tracev3.OpenTelemetryConfig)(nil)):
		o := &tracev3.OpenTelemetryConfig{}
		if err := config.UnmarshalTo(o); err != nil {
			return err
		}
		t.propagation, t.wide, t.rootsPerMinute = propagateW3C, true, rootsPerMinute(o.GetSampler())
		reportOTel(o, func(f string, args ...any) { report("provider "+c.GetName()+"."+f, args...) })
		var err error
		t.exporter, err = t.provider.acquire(c, func() (*exporter, error) { return newOTLP(o, &t.provider.opts) })
		return err
	}
	return fmt.Errorf("type %s is not supported; use zipkin or opentelemetry", config.GetTypeUrl())
}

// percent is in hundredths of a percent; absent is everything.
func percent(p *typev3.Percent) uint64 {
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
	n, ok := sample(id)
	if !ok {
		return id, NotTraced // an id that gives no number: not ours to decide on, as in Envoy
	}
	reason := NotTraced
	if t.requestID.PackReason { // else an id has none, and the digit is chance
		reason = ReasonOf(id)
	}
	if reason == NotTraced {
		switch {
		case has(h, "x-client-trace-id") && (t.client == 10000 || random64()%10000 < t.client): // dice of its own, as in Envoy
			reason = ClientForced
		case has(h, "x-envoy-force-trace"):
			reason = ServiceForced
		case n < t.random:
			reason = Sampled
		}
	}
	switch {
	case n >= t.overall:
		reason = NotTraced
	case reason == NotTraced:
		return id, NotTraced // Envoy writes no reason where there is none
	}
	if t.requestID.PackReason {
		id = WithReason(id, reason)
	}
	return id, reason
}

func has(h telemetry.Headers, name string) bool {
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
	var in incoming
	if h != nil {
		in = t.extract(h)
	}
	s := Span{tracer: t}
	switch {
	case in.ok && t.shareSpan:
		s.ctx = in.parent
		s.ctx.shared = true
	case in.ok:
		s.ctx = spanContext{traceHigh: in.parent.traceHigh, traceLow: in.parent.traceLow, parent: in.parent.span, span: random64(), state: in.parent.state}
	default:
		s.ctx = t.root()
	}
	s.ctx.single, s.ctx.stray = in.single, in.stray
	s.ctx.sampled = reason != NotTraced
	switch {
	case in.sampled != nil:
		s.ctx.sampled = *in.sampled
	case s.ctx.sampled && t.rootsPerMinute > 0:
		s.ctx.readText()
		s.ctx.sampled = t.exporter.roots.take(t.rootsPerMinute, time.Now(), s.ctx.traceLow)
	}
	if s.ctx.sampled && s.ctx.text != "" {
		s.ctx.readText()
	}
	return s
}

func (t *Tracer) extract(h telemetry.Headers) incoming {
	switch t.propagation {
	case propagateB3, propagateB3AndW3C:
		in := extractB3(h)
		if _, b3 := h.Get("b3"); !in.ok && !b3 && t.propagation == propagateB3AndW3C {
			said := in.sampled
			if in = extractW3C(h); said != nil { // x-b3-sampled alone decides, and names no parent
				in.sampled = said
			}
		}
		return in
	case propagateW3C:
		return extractW3C(h)
	}
	return incoming{}
}

func (t *Tracer) root() spanContext {
	if t.wide && !t.timestamped {
		if t.propagation == propagateW3C {
			return spanContext{text: otelRoots.take()}
		}
		return spanContext{text: zipkinRoots.take()}
	}
	c := spanContext{traceLow: random64()}
	c.span = c.traceLow // as Envoy's Zipkin tracer
	if t.propagation == propagateW3C {
		c.span = random64()
	}
	if t.wide {
		c.traceHigh = random64()
	}
	if t.timestamped {
		stamp := uint64(time.Now().Unix()) << 32
		if t.wide {
			c.traceHigh = stamp | c.traceHigh&0xffffffff
		} else {
			c.traceLow = stamp | c.traceLow&0xffffffff
			c.span = c.traceLow
		}
	}
	return c
}

// Inject writes the span into the headers that go upstream, unless the configuration says no_context_propagation.
func (s *Span) Inject(c Carrier) {
	if s.tracer == nil || s.tracer.noInject {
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
		injectState(c, &s.ctx)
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
	operation = or(operation, "ingress")
	d, _ := r.Duration.Get()
	f := finished{ctx: s.ctx, name: operation, start: r.Start, duration: max(d, 0)}
	f.tags, f.failed = t.makeTags(r)
	f.events = events(r, t.verbose)
	if r.HeaderBytesReceived > largeHead || r.UpstreamHeaderBytesReceived > largeHead {
		f.own()
	}
	t.exporter.Put(f)
}

// largeHead is from how many bytes on a head, the request's or the answer's, is not kept for the parts of it that a span shows. Smaller
// ones, of all the spans that may wait, come to some 12 MiB.
const largeHead = 4 << 10

// own copies the texts that may be parts of a head: all its headers are parts of one string.
func (f *finished) own() {
	f.name = strings.Clone(f.name)
	f.ctx.state = strings.Clone(f.ctx.state)
	for i := range f.tags {
		f.tags[i].value = strings.Clone(f.tags[i].value)
	}
}

// finished is a span on its way to an exporter.
type finished struct {
	ctx      spanContext
	name     string
	start    time.Time
	duration time.Duration
	tags     []tag
	failed   bool // the status of an OpenTelemetry span: see tag.fails
	events   []event
}

// size is the length of the text in it.
func (f finished) size() int {
	n := len(f.name) + len(f.ctx.state)
	for i := range f.tags {
		n += len(f.tags[i].name) + len(f.tags[i].value)
	}
	return n
}

// localEndpoint is how Zipkin names us.
type localEndpoint struct {
	service string
	addr    netip.Addr
}
