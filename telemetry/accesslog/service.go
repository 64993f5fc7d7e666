package accesslog

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math"
	"strings"
	"sync"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/gowaypoint/gowaypoint/telemetry/delivery"
	"github.com/gowaypoint/gowaypoint/telemetry/format"
	"github.com/gowaypoint/gowaypoint/telemetry/httpservice"
)

// Dialer opens a connection to a log service. The bytes on it are plain: what the cluster wants (TLS, HBONE) is the dialer's.
type Dialer = httpservice.Dialer

// ServiceOptions configure [NewServices].
type ServiceOptions struct {
	// Dial finds the way to a cluster by its name; an error refuses the configuration. nil: there are no log services.
	Dial func(cluster string) (Dialer, error)
	// Node is told to log services: who we are.
	Node *corev3.Node
	// Buffer bounds the bytes of entries that wait for one service, or are being sent to it. Default 4 MiB, as for a file: some seconds of a
	// busy proxy.
	Buffer int
	// Timeout bounds how long a service may take for one batch. Default 5 s. A batch that took longer is sent again, with more time.
	Timeout time.Duration
	// Keep is how long entries wait for a service that does not take them. Default [delivery.Keep], 5 minutes.
	Keep time.Duration
	// Idle is how long a service that gets no entries keeps its connection. Default 5 minutes.
	Idle time.Duration
	// Log is told when a service does not take entries, and when entries are lost. nil: silence.
	Log *slog.Logger
}

// Services is the set of log services of a process (gRPC ALS, OpenTelemetry), one connection for each configuration, whatever
// number of listeners log to it. Its methods may be called from any goroutine.
type Services struct {
	opts   ServiceOptions
	counts delivery.Counts

	mu     sync.Mutex
	queues map[string]*entryQueue
	closed bool
}

// ServiceCounts tell what became of the entries for all log services, since the start.
type ServiceCounts struct {
	Sent     uint64 // handed to a service
	Dropped  uint64 // never sent: too many were waiting
	Failed   uint64 // sent, and not taken
	Rejected uint64 // of these, what a collector rejected of batches that it took otherwise
}

// NewServices returns an empty set.
func NewServices(o ServiceOptions) *Services {
	if o.Buffer <= 0 {
		o.Buffer = 4 << 20
	}
	if o.Idle <= 0 {
		o.Idle = 5 * time.Minute
	}
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	return &Services{opts: o, queues: map[string]*entryQueue{}}
}

// Counts are the counters for metrics.
func (s *Services) Counts() ServiceCounts {
	c := &s.counts
	return ServiceCounts{c.Sent.Load(), c.Dropped.Load(), c.Failed.Load(), c.Rejected.Load()}
}

// Close sends what waits, for as long as ctx allows. Entries that come later are dropped and counted.
func (s *Services) Close(ctx context.Context) {
	s.mu.Lock()
	s.closed = true
	all := s.queues
	s.queues = map[string]*entryQueue{}
	s.mu.Unlock()
	var wg sync.WaitGroup
	for _, svc := range all {
		wg.Go(func() { svc.Stop(ctx) })
	}
	wg.Wait()
}

// get finds or makes the service of a configuration.
func (s *Services) getOrCreateQueue(config proto.Message, create func() *entryQueue) (*entryQueue, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(config)
	if err != nil {
		return nil, err
	}
	key := string(config.ProtoReflect().Descriptor().FullName()) + "\x00" + string(b)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errors.New("log services are closed")
	}
	if s.queues[key] == nil {
		s.queues[key] = create()
	}
	return s.queues[key], nil
}

// hostOf is the host of istiod's cluster names, "outbound|4317||otel.default.svc".
func clusterHost(cluster string) string { return cluster[strings.LastIndexByte(cluster, '|')+1:] }

// options is what a way to a collector takes from the process.
func (s *Services) clientOptions(o format.Options) httpservice.Options {
	if s == nil { // there are no log services
		return httpservice.Options{}
	}
	return httpservice.Options{Dial: s.opts.Dial, Format: o, Timeout: s.opts.Timeout}
}

const (
	defaultFlushInterval = time.Second // buffer_flush_interval; Envoy's default
	defaultBatchSize     = 16 << 10    // buffer_size_bytes; Envoy's default
	// maxBatch bounds the bytes of one message: a quarter of what gRPC servers take by default.
	maxMessageBytes = 1 << 20
)

// queue takes the entries for one log service.
type entryQueue = delivery.Queue[proto.Message]

// newQueue makes the queue for a service, which is known by its cluster.
func (s *Services) newQueue(cluster string, timeout time.Duration, flush *durationpb.Duration,
	size *wrapperspb.UInt32Value,
	send func(context.Context, []proto.Message) error, close func(),
) *entryQueue {
	batch := defaultBatchSize
	if size != nil { // 0: each entry is sent at once
		batch = int(size.GetValue())
	}
	return delivery.NewQueue(delivery.QueueOptions[proto.Message]{
		Send: send, Close: close, Size: proto.Size,
		Buffer:  delivery.Load{Items: math.MaxInt, Bytes: s.opts.Buffer},
		Batch:   delivery.Load{Items: math.MaxInt, Bytes: batch},
		Message: delivery.Load{Items: math.MaxInt, Bytes: maxMessageBytes},
		Flush:   cmp.Or(max(flush.AsDuration(), 0), defaultFlushInterval), Idle: s.opts.Idle, Timeout: timeout,
		Keep: s.opts.Keep, Counts: &s.counts,
		Losses: delivery.Losses{
			Log: s.opts.Log.With("service", clusterHost(cluster)), What: "log entries", Where: "the log service",
		},
	})
}
