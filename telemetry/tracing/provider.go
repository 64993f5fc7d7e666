package tracing

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	tracev3 "github.com/envoyproxy/go-control-plane/envoy/config/trace/v3"
	"google.golang.org/protobuf/proto"

	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// Dialer opens a connection to a collector. The bytes on it are plain: what the cluster wants (TLS, HBONE) is the dialer's.
type Dialer = httpservice.Dialer

// Options are what tracing takes from the process.
type Options struct {
	// Dial finds the way to a cluster by its name; an error refuses the configuration. Needed if a provider is configured.
	Dial func(cluster string) (Dialer, error)
	// ServiceName is the name under which Zipkin shows us: node.cluster, "<service account>.<namespace>".
	ServiceName string
	// NodeID and Zone are the tags node_id and zone; empty leaves them out.
	NodeID, Zone string
	// LocalAddress is our own address, for Zipkin's localEndpoint.
	LocalAddress netip.Addr
	// Format is what tag formats take from the process.
	Format format.Options
	// Queue bounds the spans that wait for one collector. Default 1024, Envoy's default for OpenTelemetry.
	Queue int
	// ReadFile is for the resource detector of Dynatrace. nil: [os.ReadFile].
	ReadFile func(name string) ([]byte, error)
	// Log is told of tracing that is configured and does not happen, and of spans that are lost. nil: silence.
	Log *slog.Logger
}

// collector is what a way to a collector takes from the process.
func (o *Options) clientOptions() httpservice.Options {
	return httpservice.Options{Dial: o.Dial, Format: o.Format}
}

// Counts tell what became of the spans of all exporters, since the start.
type Counts struct {
	Sent    uint64 // taken by a collector
	Dropped uint64 // never sent: the queue was full
	Failed  uint64 // sent, and not taken
}

// Provider holds the exporters of a process. Its methods may be called from any goroutine.
type Provider struct {
	opts   Options
	counts delivery.Counts

	mu        sync.Mutex
	exporters map[string]*sharedExporter
	warnedAt  map[string]time.Time // what refused has written to the log, and when
	draining  sync.WaitGroup       // exporters that nobody uses any more, still sending
}

// NewProvider returns a provider without exporters.
func NewProvider(o Options) *Provider {
	if o.Queue <= 0 {
		o.Queue = 1024
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return &Provider{opts: o, exporters: map[string]*sharedExporter{}, warnedAt: map[string]time.Time{}}
}

// Counts are the counters for metrics.
func (p *Provider) Counts() Counts {
	return Counts{p.counts.Sent.Load(), p.counts.Dropped.Load(), p.counts.Failed.Load()}
}

// exporter sends spans to a collector; see [delivery.QueueOptions].
type exporter struct {
	send    func(ctx context.Context, batch []finishedSpan) error
	close   func()
	timeout time.Duration
}

// newQueue makes the queue of an exporter. Half the 4 MiB that a gRPC server takes by default are 500 spans of 4 KiB, and a client that sends long headers does not cost
// the others their spans. Batches grow so far while spans wait: a busy proxy takes tens of milliseconds for a round trip to a collector.
func newSpanQueue(out *exporter, size int, counts *delivery.Counts, log *slog.Logger) *delivery.Queue[finishedSpan] {
	return delivery.NewQueue(delivery.QueueOptions[finishedSpan]{
		Send: out.send, Close: out.close, Size: finishedSpan.size, Timeout: out.timeout,
		Buffer: delivery.Load{Items: size, Bytes: 16 << 20}, Batch: delivery.Load{Items: spanBatchSize, Bytes: 2 << 20},
		Message: delivery.Load{Items: 500, Bytes: 2 << 20},
		Flush:   time.Second, Idle: 5 * time.Minute, Counts: counts,
		Losses: delivery.Losses{Log: log, What: "spans", Where: "the trace collector"},
	})
}

const spanBatchSize = 100 // spans: some 100 KiB

// sharedExporter is an exporter with its queue, used by every tracer that has this configuration.
type sharedExporter struct {
	*delivery.Queue[finishedSpan]
	configKey   string
	refCount    int // guarded by Provider.mu
	rootLimiter rootSpanLimiter
}

// acquire finds or makes the exporter of a provider's configuration.
func (p *Provider) acquireExporter(c *tracev3.Tracing_Http, start func() (*exporter, error)) (*sharedExporter, error) {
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
		e = &sharedExporter{Queue: newSpanQueue(out, p.opts.Queue, &p.counts, log), configKey: key}
		p.exporters[key] = e
	}
	e.refCount++
	return e, nil
}

// release lets go of an exporter, which sends what it still has when nobody else uses it.
func (p *Provider) releaseExporter(e *sharedExporter) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e.refCount--; e.refCount > 0 || p.exporters[e.configKey] != e { // used, or closed already
		return
	}
	delete(p.exporters, e.configKey)
	p.draining.Go(func() { e.Stop(context.Background()) }) // sends the rest; each request has its own timeout
}

// Close sends what is queued, for as long as ctx allows, and stops all exporters. Spans that come later are dropped.
func (p *Provider) Close(ctx context.Context) {
	p.mu.Lock()
	all := p.exporters
	p.exporters = map[string]*sharedExporter{}
	p.mu.Unlock()
	var wg sync.WaitGroup
	for _, e := range all {
		wg.Go(func() { e.Stop(ctx) })
	}
	wg.Wait()
	done := make(chan struct{})
	go func() { p.draining.Wait(); close(done) }()
	select {
	case <-done:
	case <-ctx.Done():
	}
}
