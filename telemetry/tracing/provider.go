package tracing

import (
	"context"
	"log/slog"
	"net/netip"
	"runtime"
	"sync"
	"time"
	"weak"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// A Dialer opens a connection to a collector. The caller reads and writes
// plaintext; the Dialer applies the transport that the cluster requires, such
// as TLS or HBONE.
type Dialer = httpservice.Dialer

// Options configures [NewProvider].
type Options struct {
	// Dial returns a Dialer for the cluster with the given name. If it returns
	// an error, [Provider.Tracer] rejects the tracing provider that uses the
	// cluster. Dial is required if any tracing provider is configured.
	Dial func(cluster string) (Dialer, error)
	// ServiceName is the proxy's service name in Zipkin. It is node.cluster,
	// which by default has the form "<app label or workload name>.<namespace>".
	ServiceName string
	// NodeID and Zone are the values of the span tags node_id and zone. An
	// empty value omits the tag.
	NodeID, Zone string
	// LocalAddress is the proxy's IP address, reported in Zipkin's
	// localEndpoint.
	LocalAddress netip.Addr
	// Format is used to compile the format strings in tags and operation names.
	Format format.Options
	// Queue is the maximum number of spans queued for one collector. The
	// default is 1024, which is Envoy's default for OpenTelemetry.
	Queue int
	// ReadFile reads files for the Dynatrace resource detector. If it is nil,
	// [os.ReadFile] is used.
	ReadFile func(name string) ([]byte, error)
	// Log receives warnings about unsupported tracing configuration and lost
	// spans. If it is nil, nothing is logged.
	Log *slog.Logger
}

// clientOptions returns the options for creating a client for a collector.
func (o *Options) clientOptions() httpservice.Options {
	return httpservice.Options{Dial: o.Dial, Format: o.Format}
}

// Counts holds the number of spans by delivery outcome, summed over all
// exporters since [NewProvider] was called.
type Counts struct {
	Sent    uint64 // accepted by a collector
	Dropped uint64 // never sent because the queue was full
	Failed  uint64 // sent but not accepted
}

// A Provider creates tracers and owns the span exporters that they share. A
// process needs only one. Its methods are safe for concurrent use.
type Provider struct {
	opts       Options
	spanCounts delivery.Counts
	// flushInterval is the longest time that a span waits for its batch to fill.
	flushInterval time.Duration

	mu                sync.Mutex
	exporters         map[string]*refCountedSpanExporter
	lastWarningTimes  map[string]time.Time
	drainingExporters sync.WaitGroup // released exporters that are still sending
}

// NewProvider returns a Provider that has no exporters yet.
func NewProvider(o Options) *Provider {
	if o.Queue <= 0 {
		o.Queue = 1024
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return &Provider{
		opts:             o,
		flushInterval:    time.Second,
		exporters:        map[string]*refCountedSpanExporter{},
		lastWarningTimes: map[string]time.Time{},
	}
}

// Counts returns the current delivery counters, for export as metrics.
func (p *Provider) Counts() Counts {
	return Counts{p.spanCounts.Sent.Load(), p.spanCounts.Dropped.Load(), p.spanCounts.Failed.Load()}
}

// A spanExporter sends batches of spans to one collector. It holds the send
// function, the close function and the timeout that the span queue uses (see
// [delivery.QueueOptions]).
type spanExporter struct {
	sendBatch     func(ctx context.Context, batch []finishedSpan) error
	close         func()
	exportTimeout time.Duration
}

// newSpanQueue returns a queue that sends spans in batches through out.
//
// A batch holds at most 500 spans or 2 MiB, which is half the default message
// limit of a gRPC server. One client's long headers therefore cannot make the
// collector reject other clients' spans. Batches are filled up to these limits
// while spans are waiting, because a round trip to the collector takes tens of
// milliseconds on a busy proxy.
func (p *Provider) newSpanQueue(out *spanExporter, log *slog.Logger) *delivery.Queue[finishedSpan] {
	return delivery.NewQueue(delivery.QueueOptions[finishedSpan]{
		Send:    out.sendBatch,
		Close:   out.close,
		Size:    finishedSpan.sizeBytes,
		Timeout: out.exportTimeout,
		Buffer:  delivery.Load{Items: p.opts.Queue, Bytes: 16 << 20},
		Batch:   delivery.Load{Items: spanBatchSize, Bytes: 2 << 20},
		Message: delivery.Load{Items: 500, Bytes: 2 << 20},
		Flush:   p.flushInterval,
		Idle:    5 * time.Minute,
		Counts:  &p.spanCounts,
		Losses:  delivery.LossLogger{Log: log, What: "spans", Where: "the trace collector"},
	})
}

const spanBatchSize = 100 // spans per batch, about 100 KiB

// A refCountedSpanExporter is a reference-counted queue of spans for one
// collector. All tracers with the same tracing provider configuration share it.
type refCountedSpanExporter struct {
	*delivery.Queue[finishedSpan]
	configKey              string
	refCount               int // guarded by Provider.mu
	tracesPerMinuteLimiter rootSpanLimiter
}

// acquireExporter returns the shared exporter for the provider configuration c
// and increments its reference count. If there is none yet, it calls start to
// create one.
func (p *Provider) acquireExporter(
	c *tracev3.Tracing_Http, start func() (*spanExporter, error),
) (*refCountedSpanExporter, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(c.GetTypedConfig())
	if err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	key := string(b)
	e := p.exporters[key]
	if e == nil {
		out, err := start()
		if err != nil {
			return nil, err
		}
		log := p.opts.Log.With("provider", c.GetName(), "cluster", collectorCluster(c.GetTypedConfig()))
		e = &refCountedSpanExporter{Queue: p.newSpanQueue(out, log), configKey: key}
		p.exporters[key] = e
	}
	e.refCount++
	return e, nil
}

// releaseExporterAfter releases the exporter of t once t has been garbage collected. It
// keeps neither p nor the exporter alive, because Options.Dial may refer to t.
func (p *Provider) releaseExporterAfter(t *Tracer) {
	provider := weak.Make(p)
	runtime.AddCleanup(t, func(exporter weak.Pointer[refCountedSpanExporter]) {
		if p, e := provider.Value(), exporter.Value(); p != nil && e != nil {
			p.releaseExporter(e)
		}
	}, weak.Make(t.exporter))
}

// releaseExporter decrements the reference count of e. When the count reaches
// zero, e sends its remaining spans in the background and stops.
func (p *Provider) releaseExporter(e *refCountedSpanExporter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Still in use, or already closed.
	e.refCount--
	if e.refCount > 0 || p.exporters[e.configKey] != e {
		return
	}
	delete(p.exporters, e.configKey)
	// No deadline is needed, because each request has its own timeout.
	p.drainingExporters.Go(func() { e.Stop(context.Background()) })
}

// Close stops all exporters after sending their queued spans, and abandons any
// spans that remain when ctx is done. Spans that finish after Close are
// dropped.
func (p *Provider) Close(ctx context.Context) {
	p.mu.Lock()
	all := p.exporters
	p.exporters = map[string]*refCountedSpanExporter{}
	p.mu.Unlock()
	var wg sync.WaitGroup
	for _, e := range all {
		wg.Go(func() { e.Stop(ctx) })
	}
	wg.Wait()
	done := make(chan struct{})
	go func() {
		p.drainingExporters.Wait()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
}
